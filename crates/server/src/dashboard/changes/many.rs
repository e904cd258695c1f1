//! One change for many objects: a confirmation that names them all, then a result for each.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use api::{document::Tone, v1};
use axum::{
    extract::Path,
    http::StatusCode,
    response::{IntoResponse as _, Redirect},
};
use futures::future::{BoxFuture, FutureExt as _, Shared, join_all};
use maud::{Markup, html};
use model::{State, name::TokenName};
use v1::admin_service_server::AdminService as _;

use super::{Change, back, commit, offer, place, refusal, warning};
use crate::{
    auth::{authenticator::AUTHENTICATED, permission::check_role},
    dashboard::{
        HOME,
        components::{badge, field, table},
        layout::{Page, PageError, page},
        request::{Form, PageRequest},
    },
    transport::http::problem::Problem,
};

/// So many names fit into one form.
pub(in crate::dashboard) const MOST_AT_ONCE: usize = 400;
const CONCURRENT: usize = 8;
/// A node keeps the results of so many confirmations.
const KEPT: usize = 64;

/// A confirmation that is sent twice finds its batch here, and does nothing again.
static BATCHES: Mutex<VecDeque<Batch>> = Mutex::new(VecDeque::new());
static CONFIRMATIONS: AtomicU64 = AtomicU64::new(0);

struct Batch {
    token: TokenName,
    id: String,
    report: Shared<BoxFuture<'static, Option<Arc<Report>>>>,
}

struct Report {
    change: Change,
    back: String,
    /// Each name with the page of its result. `None` for those that were not tried.
    results: Vec<(String, Option<Result<String, Problem>>)>,
}

/// A button that leads to one confirmation for all of `names`.
pub(in crate::dashboard) fn many(
    visit: &PageRequest,
    change: Change,
    names: &[String],
    label: &str,
) -> Markup {
    let state = visit.local_state();
    let mut offered =
        names.iter().map(String::as_str).filter(|name| offer::is_offered(visit, &state, change, name));
    let first: Vec<&str> = offered.by_ref().take(MOST_AT_ONCE).collect();
    html! {
        @if !first.is_empty() && change.is_for_many() {
            form.change method="post" action={ "/ui/do/" (change.path()) } {
                (hidden_fields(visit))
                input type="hidden" name="name" value=(first.join(" "));
                button { (label) }
                @if offered.next().is_some() { small { "the first " (MOST_AT_ONCE) } }
            }
        }
    }
}

/// A form around checkboxes named `credential`, with a button for each change.
pub(in crate::dashboard) fn for_ticked(
    visit: &PageRequest,
    changes: &[Change],
    tick_all: &Markup,
    rows: &Markup,
) -> Markup {
    html! {
        form.selection method="post" {
            (hidden_fields(visit))
            div.for-ticked role="group" aria-label="Actions for the selected credentials" {
                (tick_all)
                @for change in changes.iter().filter(|change| visit.may(change.action())) {
                    button formaction={ "/ui/do/" (change.path()) } { (change.label()) "…" }
                }
            }
            (rows)
        }
    }
}

fn hidden_fields(visit: &PageRequest) -> Markup {
    html! {
        input type="hidden" name="many" value="1";
        input type="hidden" name="back" value=(crate::dashboard::search::address_with(visit, &[]));
    }
}

pub(super) async fn make(visit: PageRequest, change: Change, form: Form) -> Page {
    let refused = |why: String| PageError::new(StatusCode::BAD_REQUEST, why);
    check_role(visit.caller.role, change.action())
        .map_err(|error| PageError::new(StatusCode::FORBIDDEN, error.to_string()))?;
    if !change.is_for_many() {
        return Err(refused(format!("`{}` is done one at a time", change.label())));
    }
    let (names, credentials) = (words(&form, "name"), words(&form, "credential"));
    if names.len() + credentials.len() > MOST_AT_ONCE {
        return Err(refused(format!("select at most {MOST_AT_ONCE}: nothing was changed")));
    }
    let id = form.get("confirmation").to_owned();
    if id.is_empty() {
        let state = visit.state().await?;
        let (taken, left_out) = choose(&visit, &state, change, names, credentials);
        return confirm(&visit, change, &form, &taken, &left_out, "");
    }
    if names.is_empty() || id.len() > 64 || !id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
        return Err(refused("this confirmation is not valid: select them again".to_owned()));
    }
    if change.asks().is_some() && form.get("text").is_empty() {
        return confirm(&visit, change, &form, &names, &[], "Give a reason: nothing was changed.");
    }
    if change.is_guarded() && form.get("sure") != names.len().to_string() {
        return confirm(
            &visit,
            change,
            &form,
            &names,
            &[],
            "Type their number to confirm: nothing was changed.",
        );
    }
    let to = format!("/ui/done/{id}");
    start(visit, change, form, names, id).await;
    Ok(Redirect::to(&to).into_response())
}

/// The names in a field, which may be repeated and may hold several.
fn words(form: &Form, field: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = form.all(field).into_iter().flat_map(str::split_whitespace);
    all.filter(|name| seen.insert(*name)).map(str::to_owned).collect()
}

/// The names that the change can work for, and the others with the reason.
fn choose(
    visit: &PageRequest,
    state: &State,
    change: Change,
    mut names: Vec<String>,
    credentials: Vec<String>,
) -> (Vec<String>, Vec<(String, String)>) {
    let (mut taken, mut left_out) = (Vec::new(), Vec::new());
    for name in credentials {
        match name.parse().ok().and_then(|name| state.schedule_of(&name)) {
            _ if change == Change::Revoke => names.push(name),
            Some(schedule) => names.push(schedule.name.to_string()),
            None => left_out.push((name, "it has no schedule".to_owned())),
        }
    }
    for name in names {
        match offer::obstacle(visit, state, change, &name) {
            Some(why) => left_out.push((name, why)),
            None => taken.push(name),
        }
    }
    (taken, left_out)
}

fn confirm(
    visit: &PageRequest,
    change: Change,
    form: &Form,
    names: &[String],
    left_out: &[(String, String)],
    mistake: &str,
) -> Page {
    let (state, back) = (visit.local_state(), back(form).unwrap_or(HOME));
    let id = format!("{}-{}", visit.now.0, CONFIRMATIONS.fetch_add(1, Ordering::Relaxed));
    let body = html! {
        @if !mistake.is_empty() { p role="alert" { (mistake) } }
        @if names.is_empty() && left_out.is_empty() { p { "Nothing is selected. Tick at least one row." } }
        @if !names.is_empty() {
            ul.named { @for name in names { li { (named(&state, change, name)) } } }
            form.again method="post" action={ "/ui/do/" (change.path()) } {
                input type="hidden" name="many" value="1";
                input type="hidden" name="back" value=(back);
                input type="hidden" name="name" value=(names.join(" "));
                input type="hidden" name="confirmation" value=(id);
                (warning(change, &names.len().to_string(), form.get("code")))
                @if let Some(label) = change.asks() {
                    (field("text", label, &html! {
                        input id="text" name="text" value=(form.get("text")) required maxlength="1000" autocomplete="off";
                    }))
                }
                button { (change.label()) " (" (names.len()) ")" }
            }
        }
        @if !left_out.is_empty() {
            h2 { "Left out" }
            ul { @for (name, why) in left_out { li { (name) ": " (refusal::linked(why)) } } }
        }
        p { a href=(back) { "Cancel" } }
    };
    let mut page = page(visit, &format!("{}: {} selected", change.label(), names.len()), &body)?;
    if !mistake.is_empty() {
        *page.status_mut() = StatusCode::BAD_REQUEST;
    }
    Ok(page)
}

/// A link to the object, and the credential where the name does not tell it.
fn named(state: &State, change: Change, name: &str) -> Markup {
    let credential = if [Change::Abort, Change::Retry].contains(&change) {
        name.parse().ok().and_then(|id| state.rotations().get(&id)).map(|row| &row.credential)
    } else if [Change::Trigger, Change::Pause, Change::Resume].contains(&change) {
        name.parse().ok().and_then(|name| state.schedules().get(&name)).map(|row| &row.credential)
    } else {
        None
    };
    html! {
        a href=(place(change, name)) { (name) }
        @if let Some(credential) = credential.filter(|it| it.as_str() != name) { " of " (credential) }
    }
}

/// Starts the batch unless it is known, and returns its end. It goes on if the browser goes away.
fn start(
    visit: PageRequest,
    change: Change,
    form: Form,
    names: Vec<String>,
    id: String,
) -> impl Future<Output = ()> {
    let (mut batches, caller) = (batches(), visit.caller.clone());
    let known = batches.iter().find(|it| it.token == caller.token && it.id == id).map(|it| it.report.clone());
    let report = known.unwrap_or_else(|| {
        let token = caller.token.clone();
        let task = tokio::spawn(AUTHENTICATED.scope(Ok(caller), run(visit, change, form, names)));
        let report = task.map(|ended| ended.ok().map(Arc::new)).boxed().shared();
        batches.truncate(KEPT - 1);
        batches.push_front(Batch { token, id, report: report.clone() });
        report
    });
    report.map(drop)
}

fn batches() -> MutexGuard<'static, VecDeque<Batch>> {
    BATCHES.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run(visit: PageRequest, change: Change, form: Form, names: Vec<String>) -> Report {
    let mut results = Vec::new();
    if change == Change::Revoke && names.len() > 1 {
        results = vec![revoke_together(&visit, &form, &names).await; names.len()];
    } else {
        for some in names.chunks(CONCURRENT) {
            let mut calls = Vec::new();
            for name in some {
                calls.push(commit(&visit, change, name, &form));
            }
            let ended = join_all(calls).await;
            let is_down = ended.iter().all(|it| it.as_ref().is_err_and(|it| it.status().is_server_error()));
            results.extend(ended);
            // Without a leader each call would wait for seconds.
            if is_down {
                break;
            }
        }
    }
    let mut results = results.into_iter();
    let results = names.into_iter().map(|name| (name, results.next())).collect();
    Report { change, back: back(&form).unwrap_or(HOME).to_owned(), results }
}

/// One revocation, so that one page follows the whole incident.
async fn revoke_together(visit: &PageRequest, form: &Form, names: &[String]) -> Result<String, Problem> {
    let request = v1::RevokeCredentialsRequest {
        credentials: names.to_vec(),
        reason_code: form.get("code").to_owned(),
        reason: form.get("text").to_owned(),
        ack_within_ms: 0,
    };
    Ok(format!(
        "/ui/revocations/{}",
        visit.service.revoke_credentials(visit.with(request)).await?.into_inner().id
    ))
}

/// The result for each object, the refused first.
pub(in crate::dashboard) async fn report(visit: PageRequest, Path(id): Path<String>) -> Page {
    let known =
        batches().iter().find(|it| it.token == visit.caller.token && it.id == id).map(|it| it.report.clone());
    let gone = || {
        let why = "this node has no such results: the page of each object shows what was done";
        PageError::new(StatusCode::NOT_FOUND, why.to_owned())
    };
    let report = known.ok_or_else(gone)?.await.ok_or_else(gone)?;
    let (state, change) = (visit.local_state(), report.change);
    let (done, others): (Vec<_>, Vec<_>) =
        report.results.iter().partition(|(_, it)| matches!(it, Some(Ok(_))));
    let rows = html! {
        @for (name, result) in others.iter().chain(&done) {
            tr {
                th scope="row" { span { (named(&state, change, name)) } }
                td {
                    span {
                        @match result {
                            Some(Ok(to)) => {
                                (badge(Tone::Good, "accepted"))
                                @if *to != place(change, name) { " " a href=(to) { (to.rsplit('/').next().unwrap_or_default()) } }
                            },
                            Some(Err(problem)) => {
                                (badge(Tone::Bad, if problem.status().is_server_error() { "failed" } else { "refused" }))
                                " " (refusal::reason(problem.clone()))
                            },
                            None => { (badge(Tone::Warn, "not tried")) " the cluster did not answer for the others" },
                        }
                    }
                }
            }
        }
    };
    let body = html! { (table("The result for each", &["Name", "Result"], &rows)) p { a href=(report.back) { "Back" } } };
    page(&visit, &format!("{}: {} of {} accepted", change.label(), done.len(), report.results.len()), &body)
}
