//! Lists of the changes that people made: on each object's page, and since the user's last visit.

pub(super) mod index;
pub(super) mod last_visit;
pub(super) mod record;
pub(super) mod related;
#[cfg(test)]
pub(super) mod tests;

use std::sync::Arc;

use axum::http::StatusCode;
use maud::{Html, html};
use model::{
    State,
    audit::AuditRecord,
    command::split_actor,
    time::{Span, Time},
};
use node::auth::permission::Action;

use self::{
    index::{AuditIndex, AuditSearch, AuditSearchResult, BlockFilter},
    related::{RelatedRecords, is_visible_to},
};
use crate::{components::render_time, error::PageError, request::PageRequest};

/// The number of entries shown expanded, and the number listed in total.
const EXPANDED_ENTRIES: usize = 6;
const MAX_ENTRIES: usize = 40;
/// Maximum number of audit records read for one list.
const MAX_RECORDS_READ: u64 = 4_096;
/// How far back the list goes on the user's first visit.
const FIRST_VISIT_LOOKBACK: Span = Span::days(1);

/// Renders the changes that people made to `object`, such as `credential/orders-db`.
pub(super) async fn render_object_history(request: &PageRequest, object: &str) -> Html {
    let (state, object_name) = (request.local_state(), object.to_owned());
    let token = request.caller.token.clone();
    let found = scan_audit_log(request, &state, move |state, index| {
        let (related, token) = (RelatedRecords::for_object(state, &object_name), state.tokens().get(&token));
        let search = newest_records_search(related.block_filter(), related.earliest);
        index.search(state, &search, |record| {
            related.contains(record) && token.is_some_and(|token| is_visible_to(state, token, record))
        })
    });
    html! {
        section.history id="history" aria-labelledby="history-title" {
            h2 id="history-title" { "Change history" }
            (render_entries(request, &state, "history", found.await, "There are no manual changes."))
            (audit_link(request, &[("object", object), ("nodes", "yes")], "View all records in the audit log"))
        }
    }
}

/// Renders the changes that other people made since the user's last visit.
pub(super) async fn render_since_last_visit(request: &PageRequest) -> Html {
    let (state, last_visit_end) = (request.local_state(), last_visit::previous_visit_end(request));
    let from = last_visit_end.unwrap_or(Time(request.now.0.saturating_sub(FIRST_VISIT_LOOKBACK.0)));
    let token = request.caller.token.clone();
    let found = scan_audit_log(request, &state, move |state, index| {
        let Some(token) = state.tokens().get(&token) else { return Ok(AuditSearchResult::default()) };
        let is_by_other_user = |record: &AuditRecord| {
            split_actor(&record.actor).0 != token.principal && is_visible_to(state, token, record)
        };
        index.search(state, &newest_records_search(BlockFilter::People, from), is_by_other_user)
    });
    let period = last_visit_end.map_or_else(|| "24h".to_owned(), |at| at.to_string());
    html! {
        section.history id="since" aria-labelledby="since-title" {
            h2 id="since-title" {
                @if let Some(last_visit_end) = last_visit_end { "Changes since your last visit " small { (render_time(last_visit_end.0, request.now)) } }
                @else { "Changes by others in the last 24 hours" }
            }
            (render_entries(request, &state, "since", found.await, "There are no changes by other users."))
            (audit_link(request, &[("when", &period)], "View this period in the audit log"))
        }
    }
}

/// Runs `work` with the audit index on the blocking thread pool.
pub(super) async fn scan_audit_log<T: Send + 'static>(
    request: &PageRequest,
    state: &Arc<State>,
    work: impl FnOnce(&State, &AuditIndex) -> Result<T, PageError> + Send + 'static,
) -> Result<T, PageError> {
    let (context, state) = (Arc::clone(request.context()), Arc::clone(state));
    AuditIndex::ensure_started(&context);
    tokio::task::spawn_blocking(move || work(&state, &context.audit_index)).await.map_err(read_error)?
}

pub(crate) fn read_error(error: impl std::fmt::Display) -> PageError {
    let message = format!("failed to read the audit log: {error}; see this node's log");
    PageError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

/// Returns the URL of the audit page with the given filters.
pub(super) fn audit_url(filters: &[(&str, &str)]) -> String {
    format!("/ui/audit?{}", serde_urlencoded::to_string(filters).unwrap_or_default())
}

const fn newest_records_search(block_filter: BlockFilter, from: Time) -> AuditSearch {
    AuditSearch {
        block_filter,
        from,
        until: Time::MAX,
        before: u64::MAX,
        max_results: MAX_ENTRIES,
        max_records_read: MAX_RECORDS_READ,
    }
}

fn render_entries(
    request: &PageRequest,
    state: &State,
    id: &str,
    found: Result<AuditSearchResult, PageError>,
    empty_text: &str,
) -> Html {
    let AuditSearchResult { records, stopped_at } = match found {
        Ok(found) => found,
        Err(error) => return error.into_parts().1,
    };
    let lines = |records: &[AuditRecord]| {
        html! {
            ol.deeds {
                @for entry in records {
                    li id={ (id) "-" (entry.sequence) } {
                        span.at { (render_time(entry.at.0, request.now)) }
                        span {
                            strong { (split_actor(&entry.actor).0) } " " (record::render_action(state, entry))
                            @if !entry.detail.is_empty() { " " span.why { (record::render_detail(state, &entry.detail)) } }
                        }
                    }
                }
            }
        }
    };
    let (expanded, more) = records.split_at(records.len().min(EXPANDED_ENTRIES));
    html! {
        @if !expanded.is_empty() { (lines(expanded)) } @else if stopped_at.is_none() { p { (empty_text) } }
        @if !more.is_empty() {
            details id={ (id) "-more" } { summary { "and " (more.len()) " more" } (lines(more)) }
        }
        @if let Some((_, at)) = stopped_at {
            p { small { "The oldest record searched was written " (render_time(at.0, request.now)) ". Earlier actions are not listed." } }
        }
    }
}

fn audit_link(request: &PageRequest, filters: &[(&str, &str)], text: &str) -> Html {
    html! { @if request.is_allowed(Action::ReadAudit) { p { a href=(audit_url(filters)) { (text) } } } }
}
