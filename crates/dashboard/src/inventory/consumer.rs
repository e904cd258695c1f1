//! The detail page of a consumer: its outstanding events and the available actions.

use document::{Tone, kind::Kind};
use maud::{Markup, html};
use model::{
    State,
    feed::event::{Event, EventSubject},
    resource::consumer::Consumer,
    time::Time,
};

use super::MAX_DETAIL_ROWS;
use crate::{
    change_kind::Change,
    changes::{change_button, change_form, is_offered},
    components::{badge, render_time, table},
    request::PageRequest,
};

/// The status of an outstanding event, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AckStatus {
    Failed,
    Overdue,
    Pending,
}

impl AckStatus {
    /// As in the findings, only a required consumer can be overdue.
    fn for_event(consumer: &Consumer, event: &Event, now: Time) -> Self {
        match (
            consumer.failed.contains_key(&event.revision),
            consumer.required && consumer.deadline(event) <= now,
        ) {
            (true, _) => Self::Failed,
            (false, true) => Self::Overdue,
            (false, false) => Self::Pending,
        }
    }

    fn badge(self) -> Markup {
        match self {
            Self::Failed => badge(Tone::Bad, "failed"),
            Self::Overdue => badge(Tone::Bad, "overdue"),
            Self::Pending => badge(Tone::Warn, "not acknowledged yet"),
        }
    }
}

/// Returns a badge if the consumer has failed on an event or is overdue with one.
pub(super) fn render_problem_badge(state: &State, consumer: &Consumer, now: Time) -> Option<Markup> {
    let worst =
        state.outstanding_events(consumer).map(|event| AckStatus::for_event(consumer, event, now)).min()?;
    (worst != AckStatus::Pending).then(|| worst.badge())
}

pub(super) fn render_details(request: &PageRequest, state: &State, consumer: &Consumer) -> Markup {
    let name = consumer.name.as_str();
    let mut outstanding: Vec<&Event> = state.outstanding_events(consumer).collect();
    outstanding.sort_by_cached_key(|event| {
        (AckStatus::for_event(consumer, event, request.now), event.revocation.is_none())
    });
    let may_waive = is_offered(request, state, Change::Waive, name);
    let headers = ["Event", "Type", "Status", "Since", "Due"].into_iter().chain(may_waive.then_some("Waive"));
    let rows = html! {
        @for event in outstanding.iter().take(MAX_DETAIL_ROWS) {
            tr id={ "event-" (event.revision) } {
                th scope="row" { (event.revision) }
                td { (render_event_subject(event)) }
                td {
                    div {
                        (AckStatus::for_event(consumer, event, request.now).badge())
                        @if let Some(reason) = consumer.failed.get(&event.revision) { span.below { (reason) } }
                    }
                }
                td { (render_time(event.at.0, request.now)) }
                td { (render_time(consumer.deadline(event).0, request.now)) }
                @if may_waive {
                    td { (change_form(request, Change::Waive, name, &html! { input type="hidden" name="revision" value=(event.revision); })) }
                }
            }
        }
    };
    let waived: Vec<String> =
        consumer.waived.iter().rev().take(MAX_DETAIL_ROWS).map(u64::to_string).collect();
    html! {
        dl id="facts" {
            dt { "Last acknowledgement" } dd { (render_time(consumer.last_answer.map_or(0, |at| at.0), request.now)) }
            @if !consumer.silence.contact.is_empty() { dt { "Contact" } dd { (consumer.silence.contact) } }
            @if !consumer.undelivered.is_empty() { dt { "Delivery" } dd { (badge(Tone::Bad, "not delivered")) " " (consumer.undelivered) } }
            @if !waived.is_empty() {
                dt { "Waived events" }
                dd { (waived.join(", ")) @if consumer.waived.len() > MAX_DETAIL_ROWS { " and " (consumer.waived.len() - MAX_DETAIL_ROWS) " more" } }
            }
        }
        @if outstanding.is_empty() { p { "No events are pending." } }
        @else {
            @if consumer.channel.webhook().is_some() { div.actions id="actions" { (change_button(request, Change::Wake, name)) } }
            h2 { "Unacknowledged events" }
            (table("Unacknowledged events, most severe first", &headers.collect::<Vec<_>>(), &rows))
            @if outstanding.len() > MAX_DETAIL_ROWS { p { "and " (outstanding.len() - MAX_DETAIL_ROWS) " more" } }
        }
    }
}

fn render_event_subject(event: &Event) -> Markup {
    html! {
        div {
            (event.kind.as_str()) " "
            @match &event.about {
                EventSubject::Version { credential, version } => {
                    a href={ "/ui/" (Kind::Credential.plural()) "/" (credential) } { (credential) } ", v" (version)
                },
                EventSubject::Grant(id) => a href={ "/ui/grants/" (id) } { (id) },
            }
            @if let Some(id) = event.revocation {
                small.below { a href={ "/ui/revocations/" (id) } { (id) } ", " (document::wording::reason_code(event.reason.as_str())) }
            }
        }
    }
}
