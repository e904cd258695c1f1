//! The detail page of a consumer: its outstanding events and the available actions.

use api::{document::Tone, resource::Kind};
use maud::{Markup, html};
use model::{
    State,
    feed::event::{Event, EventSubject},
    resource::consumer::Consumer,
    time::Time,
};

use super::BESIDE;
use crate::{
    changes::{Change, button, form, is_offered},
    components::{badge, table, when},
    request::PageRequest,
};

/// The status of an outstanding event, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Failed,
    Overdue,
    Pending,
}

impl Answer {
    /// As in the findings, only a required consumer can be overdue.
    fn of(row: &Consumer, event: &Event, now: Time) -> Self {
        match (row.failed.contains_key(&event.revision), row.required && row.deadline(event) <= now) {
            (true, _) => Self::Failed,
            (false, true) => Self::Overdue,
            (false, false) => Self::Pending,
        }
    }

    fn badge(self) -> Markup {
        match self {
            Self::Failed => badge(Tone::Bad, "failed"),
            Self::Overdue => badge(Tone::Bad, "overdue"),
            Self::Pending => badge(Tone::Warn, "no answer yet"),
        }
    }
}

/// Returns a badge if the consumer has failed on an event or is overdue with one.
pub(super) fn trouble(state: &State, row: &Consumer, now: Time) -> Option<Markup> {
    let worst = state.outstanding_of(row).map(|event| Answer::of(row, event, now)).min()?;
    (worst != Answer::Pending).then(|| worst.badge())
}

pub(super) fn show(request: &PageRequest, state: &State, row: &Consumer) -> Markup {
    let name = row.name.as_str();
    let mut outstanding: Vec<&Event> = state.outstanding_of(row).collect();
    outstanding.sort_by_cached_key(|event| (Answer::of(row, event, request.now), event.revocation.is_none()));
    let may_waive = is_offered(request, state, Change::Waive, name);
    let headers = ["Event", "What", "Answer", "Since", "Due"].into_iter().chain(may_waive.then_some("Waive"));
    let rows = html! {
        @for event in outstanding.iter().take(BESIDE) {
            tr id={ "event-" (event.revision) } {
                th scope="row" { (event.revision) }
                td { (subject(event)) }
                td {
                    div {
                        (Answer::of(row, event, request.now).badge())
                        @if let Some(reason) = row.failed.get(&event.revision) { span.below { (reason) } }
                    }
                }
                td { (when(event.at.0, request.now)) }
                td { (when(row.deadline(event).0, request.now)) }
                @if may_waive {
                    td { (form(request, Change::Waive, name, &html! { input type="hidden" name="revision" value=(event.revision); })) }
                }
            }
        }
    };
    let waived: Vec<String> = row.waived.iter().rev().take(BESIDE).map(u64::to_string).collect();
    html! {
        dl id="facts" {
            dt { "Last answer" } dd { (when(row.last_answer.map_or(0, |at| at.0), request.now)) }
            @if !row.silence.contact.is_empty() { dt { "Contact" } dd { (row.silence.contact) } }
            @if !row.undelivered.is_empty() { dt { "Delivery" } dd { (badge(Tone::Bad, "not delivered")) " " (row.undelivered) } }
            @if !waived.is_empty() {
                dt { "Waived events" }
                dd { (waived.join(", ")) @if row.waived.len() > BESIDE { " and " (row.waived.len() - BESIDE) " more" } }
            }
        }
        @if outstanding.is_empty() { p { "No events are pending." } }
        @else {
            @if row.channel.webhook().is_some() { div.actions id="actions" { (button(request, Change::Wake, name)) } }
            h2 { "Unacknowledged events" }
            (table("Events that it has not acted on, the worst first", &headers.collect::<Vec<_>>(), &rows))
            @if outstanding.len() > BESIDE { p { "and " (outstanding.len() - BESIDE) " more" } }
        }
    }
}

fn subject(event: &Event) -> Markup {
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
                small.below { a href={ "/ui/revocations/" (id) } { (id) } ", " (event.reason.as_str()) }
            }
        }
    }
}
