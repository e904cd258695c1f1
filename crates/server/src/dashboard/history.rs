//! Who did what, when and why: on the page of each object, and since the reader's last visit.

pub(super) mod index;
pub(super) mod last_visit;
pub(super) mod record;
pub(super) mod related;
#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;

use axum::http::StatusCode;
use maud::{Markup, html};
use model::{
    State,
    audit::AuditRecord,
    command::who,
    time::{Span, Time},
};

use self::{
    index::{Among, AuditIndex, Found, Search},
    related::{Related, is_shown},
};
use super::{components::when, layout::PageError, request::PageRequest};
use crate::auth::permission::Action;

/// Lines in the open, and in all.
const OPEN_LINES: usize = 6;
const LINES: usize = 40;
/// The most records that one list reads.
const READ: u64 = 4_096;
/// How far a first visit looks back.
const FIRST_VISIT: Span = Span::days(1);

/// What people did to `object`, such as `credential/orders-db`.
pub(super) async fn of(visit: &PageRequest, object: &str) -> Markup {
    let (state, own) = (visit.local_state(), object.to_owned());
    let token = visit.caller.token.clone();
    let found = scan(visit, &state, move |state, index| {
        let (related, token) = (Related::to(state, &own), state.tokens().get(&token));
        let search = newest(related.among(), related.began);
        index.search(state, &search, |it| {
            related.contains(it) && token.is_some_and(|token| is_shown(state, token, it))
        })
    });
    html! {
        section.history id="history" aria-labelledby="history-title" {
            h2 id="history-title" { "Who did what" }
            (list(visit, &state, "history", found.await, "Nobody has changed it by hand."))
            (audit_link(visit, &[("object", object), ("nodes", "yes")], "All its records in the audit log"))
        }
    }
}

/// What other people did since the reader's last visit.
pub(super) async fn since_last_visit(visit: &PageRequest) -> Markup {
    let (state, last) = (visit.local_state(), last_visit::ended(visit));
    let from = last.unwrap_or(Time(visit.now.0.saturating_sub(FIRST_VISIT.0)));
    let token = visit.caller.token.clone();
    let found = scan(visit, &state, move |state, index| {
        let Some(token) = state.tokens().get(&token) else { return Found::default() };
        let is_news = |it: &AuditRecord| who(&it.actor).0 != token.principal && is_shown(state, token, it);
        index.search(state, &newest(Among::People, from), is_news)
    });
    let period = last.map_or_else(|| "24h".to_owned(), |at| at.to_string());
    html! {
        section.history id="since" aria-labelledby="since-title" {
            h2 id="since-title" {
                @if let Some(last) = last { "Since you were last here " small { (when(last.0, visit.now)) } }
                @else { "What others did in the last 24 hours" }
            }
            (list(visit, &state, "since", found.await, "Nobody else has changed anything."))
            (audit_link(visit, &[("when", &period)], "This time in the audit log"))
        }
    }
}

/// Runs `work` off the threads that serve calls.
pub(super) async fn scan<T: Send + 'static>(
    visit: &PageRequest,
    state: &Arc<State>,
    work: impl FnOnce(&State, &AuditIndex) -> T + Send + 'static,
) -> Result<T, PageError> {
    let (context, state) = (Arc::clone(visit.context()), Arc::clone(state));
    AuditIndex::start(&context);
    tokio::task::spawn_blocking(move || work(&state, &context.audit_index)).await.map_err(|error| {
        let why = format!("the records could not be read: {error}; see the log of this node");
        PageError::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    })
}

/// The address of the audit page with these filters.
pub(super) fn audit_address(filters: &[(&str, &str)]) -> String {
    format!("/ui/audit?{}", serde_urlencoded::to_string(filters).unwrap_or_default())
}

const fn newest(among: Among, from: Time) -> Search {
    Search { among, from, until: Time::MAX, before: u64::MAX, most_found: LINES, most_read: READ }
}

fn list(visit: &PageRequest, state: &State, id: &str, found: Result<Found, PageError>, none: &str) -> Markup {
    let Found { records, stopped } = match found {
        Ok(found) => found,
        Err(error) => return error.into_parts().1,
    };
    let lines = |records: &[AuditRecord]| {
        html! {
            ol.deeds {
                @for it in records {
                    li id={ (id) "-" (it.sequence) } {
                        span.at { (when(it.at.0, visit.now)) }
                        span {
                            strong { (who(&it.actor).0) } " " (record::deed(state, it))
                            @if !it.detail.is_empty() { " " span.why { (record::detail(state, &it.detail)) } }
                        }
                    }
                }
            }
        }
    };
    let (open, more) = records.split_at(records.len().min(OPEN_LINES));
    html! {
        @if !open.is_empty() { (lines(open)) } @else if stopped.is_none() { p { (none) } }
        @if !more.is_empty() {
            details id={ (id) "-more" } { summary { "and " (more.len()) " more" } (lines(more)) }
        }
        @if let Some((_, at)) = stopped {
            p { small { "Looked back to " (when(at.0, visit.now)) ". Earlier actions are not listed." } }
        }
    }
}

fn audit_link(visit: &PageRequest, filters: &[(&str, &str)], text: &str) -> Markup {
    html! { @if visit.may(Action::ReadAudit) { p { a href=(audit_address(filters)) { (text) } } } }
}
