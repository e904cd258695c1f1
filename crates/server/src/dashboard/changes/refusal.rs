//! The page of a refused change: why, the page that helps, and the form again where another try can work.

use axum::http::StatusCode;
use maud::{Markup, html};
use model::process::grant::GrantStage;

use super::{Change, back, button, offer, place, warning};
use crate::{
    dashboard::{
        components::{field, prose, when},
        layout::{Page, page},
        request::{Form, PageRequest},
    },
    transport::http::problem::Problem,
};

/// How the text of a refusal begins a command.
const COMMAND: &str = "`revolve ";
/// The prefixes of ids, and the pages that they have.
const IDS: [(&str, &str); 4] =
    [("rot-", "rotations"), ("rev-", "revocations"), ("bg-", "grants"), ("lease-", "leases")];

pub(super) fn show(visit: &PageRequest, change: Change, form: &Form, problem: Problem) -> Page {
    let (status, name) = (problem.status(), form.get("name"));
    let hand_over = offer::hand_over(&visit.local_state(), name).filter(|_| change == Change::Confirm);
    let may_work = [StatusCode::BAD_REQUEST, StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE]
        .contains(&status);
    let is_correctable = may_work && offer::is_offered(visit, &visit.local_state(), change, name);
    let to = back(form).map_or_else(|| place(change, name), str::to_owned);
    let body = html! {
        p role="alert" { (reason(problem.clone())) }
        (next_step(visit, change, name, problem))
        @if let Some(hand_over) = hand_over { (hand_over) } @else if is_correctable { (again(change, form)) }
        p { a href=(to) { @if name.is_empty() { "Back" } @else { "Back to " (name) } } }
    };
    let mut page = page(visit, "That did not work", &body)?;
    *page.status_mut() = status;
    Ok(page)
}

/// The cause, without the pointer to a command that shows what the links show.
pub(super) fn reason(problem: Problem) -> Markup {
    let detail = problem.document().detail;
    linked(detail.split(": see `revolve ").next().unwrap_or_default())
}

/// Text in which each id links to its page.
pub(super) fn linked(text: &str) -> Markup {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else {
                @for word in part.split_inclusive([' ', ',', ':', ';']) {
                    @let id = word.trim_end_matches([' ', ',', ':', ';']);
                    @match page_of(id) {
                        Some(page) => { a href={ "/ui/" (page) "/" (id) } { (id) } (word[id.len()..]) },
                        None => (word),
                    }
                }
            }
        }
    }
}

fn page_of(id: &str) -> Option<&'static str> {
    let is_of = |prefix: &str| id.strip_prefix(prefix).is_some_and(|number| number.parse::<u64>().is_ok());
    IDS.into_iter().find(|(prefix, _)| is_of(prefix)).map(|(_, page)| page)
}

fn next_step(visit: &PageRequest, change: Change, name: &str, problem: Problem) -> Markup {
    let (status, problem) = (problem.status(), problem.document());
    let state = visit.local_state();
    let decides = [Change::Approve, Change::Deny, Change::Withdraw].contains(&change);
    let grant = name.parse().ok().filter(|_| decides).and_then(|id| state.grants().get(&id));
    if let Some((row, (by, at))) = grant.and_then(|row| Some((row, row.decided.as_ref()?))) {
        let verb = if row.stage == GrantStage::Denied { "denied" } else { "approved" };
        return html! {
            p { (by) " " (verb) " it: " (when(at.0, visit.now)) }
            @if row.stage == GrantStage::Active { (button(visit, Change::End, name)) }
        };
    }
    let helps = match problem.code.as_str() {
        _ if status == StatusCode::SERVICE_UNAVAILABLE => {
            Some(("/ui/cluster", "Nothing was changed. See how the cluster is"))
        }
        "identity_locked" | "no_secret" | "nothing_to_revoke" => {
            Some(("/ui/revocations", "See the revocations"))
        }
        "review_missing" => Some(("/ui/grants", "Ask somebody else to review it")),
        "denied_by_policy" => Some(("/ui/policies", "See the policies, and ask their owner")),
        "target_unready" => Some(("/ui/targets", "Check the target")),
        _ => None,
    };
    html! {
        @if let Some((to, text)) = helps { p { a href=(to) { (text) } } }
        @else if problem.code == "rotation_in_flight" { p { "The page of that rotation shows what it waits for." } }
        // Only the command line resumes a restored cluster. Other commands show what the link below shows.
        @else if problem.remedy.contains("snapshot confirm") || !problem.remedy.is_empty() && !problem.remedy.contains(COMMAND) {
            p { "Next: " (prose(&problem.remedy)) }
        }
    }
}

/// The form with what was typed, except where people may have pasted a secret.
fn again(change: Change, form: &Form) -> Markup {
    let typed = |name: &str, label: &str, value: &str| {
        field(name, label, &html! { input id=(name) name=(name) value=(value) required autocomplete="off"; })
    };
    html! {
        form.again method="post" action={ "/ui/do/" (change.path()) } {
            @for name in ["name", "revision", "after", "back"].into_iter().filter(|name| !form.get(name).is_empty()) {
                input type="hidden" name=(name) value=(form.get(name));
            }
            @if change == Change::Ask {
                @for (name, label) in [("login", "Target and role"), ("duration", "Duration"), ("ticket", "Ticket")] {
                    (typed(name, label, form.get(name)))
                }
            }
            (warning(change, form.get("name"), form.get("code")))
            @if let Some(label) = change.asks() {
                (typed("text", label, if change == Change::Confirm { "" } else { form.get("text") }))
            }
            button { (change.label()) }
        }
    }
}
