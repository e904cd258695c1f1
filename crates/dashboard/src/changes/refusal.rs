//! The page shown when a change is refused: the reason, a link to a helpful page, and the form again if a retry can
//! succeed.

use axum::http::StatusCode;
use http_api::problem::ProblemResponse;
use maud::{Html, html};
use model::{process::grant::GrantStage, refusal::names_cli_command};

use super::{change_button, object_url, offer, render_confirmation_fields, return_url};
use crate::{
    change_kind::Change,
    components::{labelled_field, render_message, render_time},
    error::PageResult,
    grants::{render_start_field, render_without_approver_field},
    layout::render_page,
    request::{FormData, PageRequest},
};

/// Maps ID prefixes to the path segment of their pages.
const ID_PAGES: [(&str, &str); 4] =
    [("rot-", "rotations"), ("rev-", "revocations"), ("bg-", "grants"), ("lease-", "leases")];

pub(super) fn refusal_page(
    request: &PageRequest,
    change: Change,
    form: &FormData,
    problem: ProblemResponse,
) -> PageResult {
    let (status, name) = (problem.status(), form.get("name"));
    let instructions = if change == Change::Confirm {
        offer::render_secret_instructions(&request.local_state(), name)
    } else {
        None
    };
    let is_retryable =
        [StatusCode::BAD_REQUEST, StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE]
            .contains(&status);
    let is_correctable = is_retryable && offer::is_offered(request, &request.local_state(), change, name);
    let back_url = return_url(form).map_or_else(|| object_url(change, name), str::to_owned);
    let body = html! {
        p role="alert" { (render_reason(problem.clone())) }
        (render_next_step(request, change, name, problem))
        @if let Some(instructions) = instructions { (instructions) } @else if is_correctable { (render_retry_form(request, change, form)) }
        p { a href=(back_url) { @if name.is_empty() { "Back" } @else { "Back to " (name) } } }
    };
    let mut page = render_page(request, "The request failed", &body)?;
    *page.status_mut() = status;
    Ok(page)
}

pub(super) fn render_reason(problem: ProblemResponse) -> Html {
    link_ids(&problem.into_document().detail)
}

/// Renders `text` with each ID linked to its page. Text between backticks becomes code, and gets no links.
pub(super) fn link_ids(text: &str) -> Html {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 { code { (part) } } @else {
                @for word in part.split_inclusive([' ', ',', ':', ';']) {
                    @let id = word.trim_end_matches([' ', ',', ':', ';']);
                    @match page_for_id(id) {
                        Some(page) => { a href={ "/ui/" (page) "/" (id) } { (id) } (word[id.len()..]) },
                        None => (word),
                    }
                }
            }
        }
    }
}

fn page_for_id(id: &str) -> Option<&'static str> {
    let has_prefix =
        |prefix: &str| id.strip_prefix(prefix).is_some_and(|number| number.parse::<u64>().is_ok());
    ID_PAGES.into_iter().find(|(prefix, _)| has_prefix(prefix)).map(|(_, page)| page)
}

fn render_next_step(request: &PageRequest, change: Change, name: &str, problem: ProblemResponse) -> Html {
    let (status, problem) = (problem.status(), problem.into_document());
    let state = request.local_state();
    let is_decision = [Change::Approve, Change::Deny, Change::Withdraw].contains(&change);
    if is_decision
        && let Some(row) = name.parse().ok().and_then(|id| state.grants().get(&id))
        && let Some((decided_by, decided_at)) = &row.decided
    {
        let verb = if row.stage == GrantStage::Denied { "denied" } else { "approved" };
        return html! {
            p { (decided_by) " " (verb) " it: " (render_time(decided_at.0, request.now)) }
            @if row.stage == GrantStage::Active { (change_button(request, Change::End, name)) }
        };
    }
    let help_link = match problem.code.as_str() {
        _ if status == StatusCode::SERVICE_UNAVAILABLE => {
            Some(("/ui/cluster", "Nothing was changed. Check the cluster's health"))
        }
        "identity_locked" | "no_secret" | "nothing_to_revoke" => {
            Some(("/ui/revocations", "See the revocations"))
        }
        "review_missing" => Some(("/ui/grants", "Ask another approver to review it")),
        "denied_by_policy" => Some(("/ui/policies", "See the policies, and ask their owner")),
        "target_unready" => Some(("/ui/targets", "Check the target")),
        _ => None,
    };
    html! {
        @if let Some((url, text)) = help_link { p { a href=(url) { (text) } } }
        @else if problem.code == "rotation_in_flight" { p { "The page of that rotation shows what it waits for." } }
        // A remedy that names a CLI command is left out, because the "Back" link leads to the same information.
        // The exception is a restored cluster, which only the CLI can resume.
        @else if problem.code == "observing" || !problem.remedy.is_empty() && !names_cli_command(&problem.remedy) {
            p { "Next: " (render_message(&problem.remedy)) }
        }
    }
}

/// Renders the form with the submitted values, except for a field into which the user may have pasted a secret.
fn render_retry_form(request: &PageRequest, change: Change, form: &FormData) -> Html {
    let text_input = |name: &str, label: &str, value: &str| {
        labelled_field(
            name,
            label,
            &html! { input id=(name) name=(name) value=(value) required autocomplete="off"; },
        )
    };
    html! {
        form.again method="post" action={ "/ui/do/" (change.path()) } {
            @for name in ["name", "revision", "after", "back"].into_iter().filter(|name| !form.get(name).is_empty()) {
                input type="hidden" name=(name) value=(form.get(name));
            }
            @if change == Change::Ask {
                @for (name, label) in [("login", "Target and role"), ("duration", "Duration"), ("ticket", "Ticket")] {
                    (text_input(name, label, form.get(name)))
                }
                (render_start_field(form.get("starts")))
                @if !form.get("without_approver").is_empty() { (render_without_approver_field(true)) }
            }
            (render_confirmation_fields(&request.local_state(), change, &[form.get("name")], form.get("name"), form.get("code")))
            @if let Some(label) = change.text_field_label() {
                (text_input("text", label, if change == Change::Confirm { "" } else { form.get("text") }))
            }
            button { (change.label()) }
        }
    }
}
