//! Checks pasted text or an uploaded report, and revokes the matches after a confirmation. Nothing that was entered
//! returns to the browser, not even beside an error.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    body::{Body, Bytes},
    http::{StatusCode, request::Parts},
    response::{IntoResponse as _, Redirect},
};
use http_api::leaks::{CheckedReport, LeakLookup, MatchedValue, REPORT_BODIES};
use leak::{NEVER_SEARCHED, Report};
use maud::{Html, html};
use model::name::TokenName;
use multer::Multipart;
use node::auth::permission::Action;

use super::{render_message, render_objects, render_secret, render_status};
use crate::{
    components::table,
    error::PageResult,
    forms::{capitalize, error::FormError, render::FormState},
    request::{FormData, PageRequest, header_str},
    sign_in_links::OneTimeStore,
};

pub(crate) const PATH: &str = "/ui/leaks/check";
pub(crate) const REVOKE_PATH: &str = "/ui/leaks/revoke";
pub(super) const TITLE: &str = "Check for leaks";
const MAX_SHOWN_VALUES: usize = 400;
pub(super) const MAX_REASON_CHARS: usize = 200;
const HOLD_TTL: Duration = Duration::from_mins(15);
const MAX_HELD_CHECKS: usize = 200;

/// The matches that wait for a confirmation by the same token. They stay on the node, because their digests could be used to
/// test guesses of the secrets.
#[derive(Default)]
pub(crate) struct HeldChecks(OneTimeStore<(TokenName, CheckedReport)>);

pub(crate) async fn check_page(request: PageRequest) -> PageResult {
    request.require(Action::CheckLeaks).await?;
    respond(&request, TITLE, None, &render_form())
}

pub(crate) async fn submit_check(request: PageRequest, head: Parts, body: Body) -> PageResult {
    request.require(Action::CheckLeaks).await?;
    let mut checked = match check_upload(&request, &head, body).await {
        Ok(checked) => checked,
        Err(error) => return respond(&request, TITLE, Some(error), &render_form()),
    };
    if checked.matches.is_empty() {
        let body = html! {
            @if checked.warnings.is_empty() {
                div.callout role="status" { p { "No match among the secrets that Revolve manages. If the input has another secret, revoke it at its issuer." } }
            } @else {
                div.callout.warning role="status" { p { b { "The check is incomplete." } " Nothing matched in the part that could be checked." } }
            }
            p.hint { (NEVER_SEARCHED) }
            (render_warnings(&checked)) (render_form())
        };
        return respond(&request, TITLE, None, &body);
    }
    // Values that still work come first, and refused ones last.
    checked
        .matches
        .sort_by_key(|matched| (is_refused(matched), matched.secrets.iter().all(|it| it.status != "works")));
    if checked.matches.len() > MAX_SHOWN_VALUES {
        let hidden = checked.matches.drain(MAX_SHOWN_VALUES..).count();
        checked.matches.shrink_to_fit();
        checked
            .warnings
            .push(format!("{hidden} more values match: revoke these, then check the input again"));
    }
    matches_page(&request, checked, None)
}

pub(crate) async fn submit_revocation(request: PageRequest, head: Parts, form: FormData) -> PageResult {
    request.require(Action::CheckLeaks).await?;
    let held = request.context().held_checks.0.take(form.get("held"));
    let Some((_, mut checked)) = held.filter(|(token, _)| *token == request.caller.token) else {
        let error =
            FormError::new(StatusCode::GONE, "this node no longer holds the matches: check the input again");
        return respond(&request, TITLE, Some(error), &render_form());
    };
    let selected: Vec<usize> = form.get_all("value").iter().filter_map(|index| index.parse().ok()).collect();
    if selected.is_empty() {
        return matches_page(&request, checked, Some(invalid("select at least one value")));
    }
    let matches = checked.matches.into_iter().enumerate();
    checked.matches =
        matches.filter_map(|(index, matched)| selected.contains(&index).then_some(matched)).collect();
    match LeakLookup::new(request.context(), &head).report(&checked, form.get("step")).await {
        Ok(leaks) if leaks.len() == 1 => {
            Ok(Redirect::to(&format!("/ui/leaks/{}", leaks[0].id)).into_response())
        }
        Ok(_) => Ok(Redirect::to("/ui/leaks").into_response()),
        Err(problem) => matches_page(&request, checked, Some(FormError::from_problem(problem))),
    }
}

async fn check_upload(request: &PageRequest, head: &Parts, body: Body) -> Result<CheckedReport, FormError> {
    let body = REPORT_BODIES.read(body).await.map_err(FormError::from_problem)?;
    // The parser's error is dropped, because it quotes the form and so may contain a secret.
    let LeakForm { inputs, reason } = LeakForm::parse(head, body.clone())
        .await
        .map_err(|_| invalid("failed to read the form: send it again"))?;
    if inputs.is_empty() {
        return Err(invalid("paste a value, or choose a file that is not empty"));
    }
    if reason.chars().count() > MAX_REASON_CHARS {
        return Err(invalid(&format!("the reason is longer than {MAX_REASON_CHARS} characters")));
    }
    let read = move |report: &mut Report| {
        Ok(inputs.iter().try_for_each(|(name, bytes)| report.add_input(name, bytes))?)
    };
    LeakLookup::new(request.context(), head).check(reason, read).await.map_err(FormError::from_problem)
}

struct LeakForm {
    /// The pasted text and the file, each with its name.
    inputs: Vec<(String, Bytes)>,
    reason: String,
}

impl LeakForm {
    /// The text, the file and the reason.
    const FIELD_COUNT: usize = 3;

    async fn parse(head: &Parts, body: Bytes) -> multer::Result<Self> {
        let boundary = multer::parse_boundary(header_str(&head.headers, "content-type").unwrap_or_default())?;
        let mut fields = Multipart::new(futures::stream::iter([Ok::<_, Infallible>(body)]), boundary);
        let mut form = Self { inputs: Vec::new(), reason: "reported in the dashboard".to_owned() };
        while let Some(field) = fields.next_field().await? {
            if field.index() >= Self::FIELD_COUNT {
                return Err(multer::Error::UnknownField { field_name: None });
            }
            let is_reason = field.name() == Some("reason");
            let name = field.file_name().unwrap_or("pasted text").to_owned();
            match field.bytes().await? {
                bytes if bytes.trim_ascii().is_empty() => {}
                bytes if is_reason => form.reason = String::from_utf8_lossy(bytes.trim_ascii()).into_owned(),
                bytes => form.inputs.push((name, bytes)),
            }
        }
        Ok(form)
    }
}

/// Spell checking is off, because some browsers send the text to a server for it.
fn render_form() -> Html {
    html! {
        form.form method="post" action=(PATH) enctype="multipart/form-data" autocomplete="off" spellcheck="false" {
            div.field {
                label for="text" { "Value or text" }
                textarea id="text" name="text" rows="6" aria-describedby="text-notes" {}
                p.hint id="text-notes" { "The leaked value, or any text that contains it. It is not stored or shown again." }
            }
            div.field {
                label for="file" { "File" }
                input id="file" name="file" type="file" aria-describedby="file-notes";
                p.hint id="file-notes" { "A log, an .env file, SARIF, or a report of gitleaks, TruffleHog or Kingfisher, up to 64 MiB." }
            }
            div.field {
                label for="reason" { "Reason" }
                input id="reason" name="reason" maxlength=(MAX_REASON_CHARS) aria-describedby="reason-notes";
                p.hint id="reason-notes" { "How it leaked. This is recorded if you revoke a match in the next step." }
            }
            div.form-actions { button.primary { "Check" } a.button href="/ui/leaks" { "Cancel" } }
        }
    }
}

fn matches_page(request: &PageRequest, checked: CheckedReport, error: Option<FormError>) -> PageResult {
    let rows = html! { @for (index, matched) in checked.matches.iter().enumerate() { (render_match(index, matched)) } };
    let warnings = render_warnings(&checked);
    let held = (request.caller.token.clone(), checked);
    let code = request.context().held_checks.0.put(held, HOLD_TTL, MAX_HELD_CHECKS);
    // Drop the digests when they expire, even if no further request arrives.
    let context = Arc::downgrade(request.context());
    tokio::spawn(async move {
        tokio::time::sleep(HOLD_TTL).await;
        if let Some(context) = context.upgrade() {
            context.held_checks.0.drop_expired();
        }
    });
    let store_full =
        "this node holds too many unconfirmed checks: use another node, or `revolve leak revoke`";
    let error =
        error.or_else(|| code.is_none().then(|| FormError::new(StatusCode::TOO_MANY_REQUESTS, store_full)));
    let body = html! {
        (warnings)
        form method="post" action=(REVOKE_PATH) {
            input type="hidden" name="held" value=[code];
            (table("Secrets in the input", &["Select", "Secret", "Status", "Owner", "Used by", "Found in"], &rows))
            (render_choices("/ui/leaks"))
        }
    };
    respond(request, "Review the matches", error, &body)
}

pub(super) fn render_choices(cancel_path: &str) -> Html {
    html! {
        p { b { "Replace first" } " lets the consumers switch to a new version, and revokes the leaked one at its deadline at the latest. Leases, grants and tokens are revoked at once." }
        p { b { "Revoke now" } " revokes it at once and then replaces it. Logins fail until the consumers have switched. Neither can be undone." }
        div.form-actions {
            button name="step" value="replace-first" { "Replace first" }
            button.danger name="step" value="revoke" { "Revoke now" }
            a.button href=(cancel_path) { "Cancel" }
        }
    }
}

/// Secrets that share a value are revoked together, so only the first has a checkbox.
fn render_match(index: usize, matched: &MatchedValue) -> Html {
    html! {
        @for (position, secret) in matched.secrets.iter().enumerate() {
            tr {
                td {
                    @if position > 0 { "same value" }
                    @else { input type="checkbox" name="value" value=(index) checked[!is_refused(matched)] aria-label={ "Select " (secret.name) " in " (matched.value.location) }; }
                }
                th scope="row" { (render_secret(secret)) }
                td { (render_status(secret)) }
                td { (secret.owner) }
                td { span { (render_objects(&secret.dependents)) } }
                td { div { @for line in matched.locations.lines() { div { (line) } } } }
            }
        }
    }
}

fn render_warnings(checked: &CheckedReport) -> Html {
    html! {
        @for warning in &checked.warnings { div.callout.warning { p { (render_message(&capitalize(warning))) "." } } }
        p.hint { "Searched " (checked.searched) "." @for limit in &checked.limits { " " (capitalize(limit)) "." } }
    }
}

fn is_refused(matched: &MatchedValue) -> bool {
    matched.secrets.iter().all(|secret| secret.status == "refused")
}

fn invalid(message: &str) -> FormError {
    FormError::new(StatusCode::BAD_REQUEST, message)
}

pub(super) fn respond(
    request: &PageRequest,
    title: &str,
    error: Option<FormError>,
    body: &Html,
) -> PageResult {
    FormState { error, ..FormState::default() }.render_page(request, title, body)
}
