//! Bulk changes: a confirmation page that lists the selected objects, then a report with the result for each.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use api::v1;
use axum::{
    extract::Path,
    http::StatusCode,
    response::{IntoResponse as _, Redirect},
};
use document::Tone;
use futures::future::{BoxFuture, FutureExt as _, Shared, join_all};
use http_api::problem::ProblemResponse;
use maud::{Html, html};
use model::{State, name::TokenName};
use node::auth::{authenticator::AUTHENTICATED, permission::check_role};
use v1::admin_service_server::AdminService as _;

use super::{apply_change, object_url, offer, refusal, render_confirmation_fields, return_url};
use crate::{
    HOME,
    change_kind::Change,
    components::{badge, labelled_field, table},
    error::{PageError, PageResult},
    layout::render_page,
    request::{FormData, PageRequest},
};

/// Maximum number of objects in a bulk change. Their names must fit in one form.
pub(crate) const MAX_BULK_SIZE: usize = 400;
const MAX_CONCURRENT_CALLS: usize = 8;
/// The number of batches whose results a node keeps.
const MAX_STORED_BATCHES: usize = 64;

/// Recent batches. A confirmation that is submitted twice finds its batch here and is not applied again.
static BATCHES: Mutex<VecDeque<BulkBatch>> = Mutex::new(VecDeque::new());
static CONFIRMATION_COUNTER: AtomicU64 = AtomicU64::new(0);

struct BulkBatch {
    token: TokenName,
    id: String,
    report: Shared<BoxFuture<'static, Option<Arc<BulkReport>>>>,
}

struct BulkReport {
    change: Change,
    return_url: String,
    /// Each name with the URL of its result page or its error. `None` if the change was not attempted.
    results: Vec<(String, Option<Result<String, ProblemResponse>>)>,
}

/// Renders a button that opens one confirmation page for all of `names`.
pub(crate) fn bulk_button(request: &PageRequest, change: Change, names: &[String], label: &str) -> Html {
    let state = request.local_state();
    let mut offered =
        names.iter().map(String::as_str).filter(|name| offer::is_offered(request, &state, change, name));
    let first: Vec<&str> = offered.by_ref().take(MAX_BULK_SIZE).collect();
    html! {
        @if !first.is_empty() && change.supports_bulk() {
            form.change method="post" action={ "/ui/do/" (change.path()) } {
                (hidden_fields(request))
                input type="hidden" name="name" value=(first.join(" "));
                button { (label) }
                @if offered.next().is_some() { small { "the first " (MAX_BULK_SIZE) } }
            }
        }
    }
}

/// Renders a form around `rows`, which contain checkboxes named `credential`, with a button for each change.
pub(crate) fn bulk_selection_form(
    request: &PageRequest,
    changes: &[Change],
    select_all: &Html,
    rows: &Html,
) -> Html {
    html! {
        form.selection method="post" {
            (hidden_fields(request))
            (rows)
            div.for-ticked role="group" aria-label="Actions for the selected credentials" {
                (select_all)
                @for change in changes.iter().filter(|change| request.is_allowed(change.action())) {
                    button formaction={ "/ui/do/" (change.path()) } { (change.label()) "…" }
                }
            }
        }
    }
}

fn hidden_fields(request: &PageRequest) -> Html {
    html! {
        input type="hidden" name="many" value="1";
        input type="hidden" name="back" value=(crate::search::url_with_params(request, &[]));
    }
}

pub(super) async fn submit_bulk_change(request: PageRequest, change: Change, form: FormData) -> PageResult {
    let bad_request = |message: String| PageError::new(StatusCode::BAD_REQUEST, message);
    check_role(request.caller.role_for(change.action()), change.action())
        .map_err(|error| PageError::new(StatusCode::FORBIDDEN, error.to_string()))?;
    if !change.supports_bulk() {
        return Err(bad_request(format!(
            "`{}` cannot be applied in bulk: do it for one object at a time",
            change.label()
        )));
    }
    let (names, credentials) = (distinct_names(&form, "name"), distinct_names(&form, "credential"));
    if names.len() + credentials.len() > MAX_BULK_SIZE {
        return Err(bad_request(format!("select at most {MAX_BULK_SIZE}: nothing was changed")));
    }
    let id = form.get("confirmation").to_owned();
    if id.is_empty() {
        let state = request.state().await?;
        let (eligible, skipped) = partition_eligible(&request, &state, change, names, credentials);
        return confirmation_page(&request, change, &form, &eligible, &skipped, "");
    }
    // The id is stored and becomes part of a URL, so it must look like one from `confirmation_page`.
    let is_valid_id = id.len() <= 64 && id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    if names.is_empty() || !is_valid_id {
        return Err(bad_request("this confirmation is not valid: select them again".to_owned()));
    }
    let needs_reason = change.text_field_label().is_some();
    if needs_reason && form.get("text").is_empty() {
        return confirmation_page(
            &request,
            change,
            &form,
            &names,
            &[],
            "Give a reason: nothing was changed.",
        );
    }
    if change.needs_confirmation() && form.get("sure") != names.len().to_string() {
        return confirmation_page(
            &request,
            change,
            &form,
            &names,
            &[],
            "Type their number to confirm: nothing was changed.",
        );
    }
    let report_url = format!("/ui/done/{id}");
    start_batch(request, change, form, names, id).await;
    Ok(Redirect::to(&report_url).into_response())
}

/// Returns the distinct names in a field. The field may be repeated, and each value may hold several names.
fn distinct_names(form: &FormData, field: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let all = form.get_all(field).into_iter().flat_map(str::split_whitespace);
    all.filter(|name| seen.insert(*name)).map(str::to_owned).collect()
}

/// Splits the selection into the names that the change can be applied to, and the skipped names with a reason each.
fn partition_eligible(
    request: &PageRequest,
    state: &State,
    change: Change,
    mut names: Vec<String>,
    credentials: Vec<String>,
) -> (Vec<String>, Vec<(String, String)>) {
    let (mut eligible, mut skipped) = (Vec::new(), Vec::new());
    // A revocation applies to the credential itself, and any other change to its schedule.
    for name in credentials {
        match name.parse().ok().and_then(|name| state.schedule_of(&name)) {
            _ if change == Change::Revoke => names.push(name),
            Some(schedule) => names.push(schedule.name.to_string()),
            None => skipped.push((name, "it has no schedule".to_owned())),
        }
    }
    for name in names {
        match offer::refusal_reason(request, state, change, &name) {
            Some(reason) => skipped.push((name, reason)),
            None => eligible.push(name),
        }
    }
    (eligible, skipped)
}

fn confirmation_page(
    request: &PageRequest,
    change: Change,
    form: &FormData,
    names: &[String],
    skipped: &[(String, String)],
    error: &str,
) -> PageResult {
    let (state, back) = (request.local_state(), return_url(form).unwrap_or(HOME));
    let id = format!("{}-{}", request.now.0, CONFIRMATION_COUNTER.fetch_add(1, Ordering::Relaxed));
    let body = html! {
        @if !error.is_empty() { p role="alert" { (error) } }
        @if names.is_empty() && skipped.is_empty() { p { "Nothing is selected. Select at least one row." } }
        @if !names.is_empty() {
            ul.named { @for name in names { li { (render_object_name(&state, change, name)) } } }
            form.again method="post" action={ "/ui/do/" (change.path()) } {
                input type="hidden" name="many" value="1";
                input type="hidden" name="back" value=(back);
                input type="hidden" name="name" value=(names.join(" "));
                input type="hidden" name="confirmation" value=(id);
                (render_confirmation_fields(&state, change, &Vec::from_iter(names.iter().map(String::as_str)), &names.len().to_string(), form.get("code")))
                @if let Some(label) = change.text_field_label() {
                    (labelled_field("text", label, &html! {
                        input id="text" name="text" value=(form.get("text")) required maxlength="1000" autocomplete="off";
                    }))
                }
                button { (change.label()) " (" (names.len()) ")" }
            }
        }
        @if !skipped.is_empty() {
            h2 { "Skipped" }
            ul { @for (name, reason) in skipped { li { (name) ": " (refusal::link_ids(reason)) } } }
        }
        p { a href=(back) { "Cancel" } }
    };
    let mut page = render_page(request, &format!("{}: {} selected", change.label(), names.len()), &body)?;
    if !error.is_empty() {
        *page.status_mut() = StatusCode::BAD_REQUEST;
    }
    Ok(page)
}

/// Renders a link to the object, followed by its credential if that has a different name.
fn render_object_name(state: &State, change: Change, name: &str) -> Html {
    let credential = if [Change::Abort, Change::Retry].contains(&change) {
        name.parse().ok().and_then(|id| state.rotations().get(&id)).map(|rotation| &rotation.credential)
    } else if [Change::Trigger, Change::Pause, Change::Resume].contains(&change) {
        name.parse().ok().and_then(|name| state.schedules().get(&name)).map(|schedule| &schedule.credential)
    } else {
        None
    };
    html! {
        a href=(object_url(change, name)) { (name) }
        @if let Some(credential) = credential.filter(|credential| credential.as_str() != name) { " of " (credential) }
    }
}

/// Starts the batch unless it already exists, and returns a future that resolves when it finishes.
/// The batch keeps running if the browser disconnects.
fn start_batch(
    request: PageRequest,
    change: Change,
    form: FormData,
    names: Vec<String>,
    id: String,
) -> impl Future<Output = ()> {
    let (mut batches, caller) = (lock_batches(), request.caller.clone());
    let existing = batches
        .iter()
        .find(|batch| batch.token == caller.token && batch.id == id)
        .map(|batch| batch.report.clone());
    let report = existing.unwrap_or_else(|| {
        let token = caller.token.clone();
        let task = tokio::spawn(AUTHENTICATED.scope(Ok(caller), run_batch(request, change, form, names)));
        let report = task.map(|result| result.ok().map(Arc::new)).boxed().shared();
        batches.truncate(MAX_STORED_BATCHES - 1);
        batches.push_front(BulkBatch { token, id, report: report.clone() });
        report
    });
    report.map(drop)
}

fn lock_batches() -> MutexGuard<'static, VecDeque<BulkBatch>> {
    BATCHES.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn run_batch(request: PageRequest, change: Change, form: FormData, names: Vec<String>) -> BulkReport {
    let mut results = Vec::new();
    if change == Change::Revoke && names.len() > 1 {
        results = vec![revoke_together(&request, &form, &names).await; names.len()];
    } else {
        for chunk in names.chunks(MAX_CONCURRENT_CALLS) {
            let mut calls = Vec::new();
            for name in chunk {
                calls.push(apply_change(&request, change, name, &form));
            }
            let outcomes = join_all(calls).await;
            let is_cluster_unavailable = outcomes
                .iter()
                .all(|outcome| outcome.as_ref().is_err_and(|problem| problem.status().is_server_error()));
            results.extend(outcomes);
            // Stop early: without a leader, each remaining call would block for seconds.
            if is_cluster_unavailable {
                break;
            }
        }
    }
    let mut results = results.into_iter();
    let results = names.into_iter().map(|name| (name, results.next())).collect();
    BulkReport { change, return_url: return_url(&form).unwrap_or(HOME).to_owned(), results }
}

/// Revokes all credentials in a single revocation, so that one page tracks the whole incident.
async fn revoke_together(
    request: &PageRequest,
    form: &FormData,
    names: &[String],
) -> Result<String, ProblemResponse> {
    let message = v1::RevokeCredentialsRequest {
        credentials: names.to_vec(),
        reason_code: form.get("code").to_owned(),
        reason: form.get("text").to_owned(),
        ack_within_ms: 0,
    };
    Ok(format!(
        "/ui/revocations/{}",
        request.service.revoke_credentials(request.service_request(message)).await?.into_inner().id
    ))
}

/// Shows the result for each object, with the unsuccessful ones first.
pub(crate) async fn bulk_report_page(request: PageRequest, Path(id): Path<String>) -> PageResult {
    let existing = lock_batches()
        .iter()
        .find(|batch| batch.token == request.caller.token && batch.id == id)
        .map(|batch| batch.report.clone());
    let not_found = || {
        let message = "these results were not found on this node: check the page of each object instead";
        PageError::new(StatusCode::NOT_FOUND, message.to_owned())
    };
    let report = existing.ok_or_else(not_found)?.await.ok_or_else(not_found)?;
    let (state, change) = (request.local_state(), report.change);
    let (accepted, unsuccessful): (Vec<_>, Vec<_>) =
        report.results.iter().partition(|(_, result)| matches!(result, Some(Ok(_))));
    let rows = html! {
        @for (name, result) in unsuccessful.iter().chain(&accepted) {
            tr {
                th scope="row" { span { (render_object_name(&state, change, name)) } }
                td {
                    span {
                        @match result {
                            Some(Ok(url)) => {
                                (badge(Tone::Good, "accepted"))
                                @if *url != object_url(change, name) { " " a href=(url) { (url.rsplit('/').next().unwrap_or_default()) } }
                            },
                            Some(Err(problem)) => {
                                (badge(Tone::Bad, if problem.status().is_server_error() { "failed" } else { "refused" }))
                                " " (refusal::render_reason(problem.clone()))
                            },
                            None => { (badge(Tone::Warn, "not tried")) " the cluster stopped responding" },
                        }
                    }
                }
            }
        }
    };
    let body =
        html! { (table("Results", &["Name", "Result"], &rows)) p { a href=(report.return_url) { "Back" } } };
    render_page(
        &request,
        &format!("{}: {} of {} accepted", change.label(), accepted.len(), report.results.len()),
        &body,
    )
}
