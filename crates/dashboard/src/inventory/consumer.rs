//! The detail page of a consumer: its health, its outstanding events and the available actions.

use document::{consumer::health_label, kind::Kind};
use maud::{Html, html};
use model::{
    State,
    features::consumer_health::ConsumerHealth,
    feed::event::{Event, EventSubject},
    resource::{consumer::Consumer, credential::Credential},
    time::Time,
};

use super::{MAX_DETAIL_ROWS, instances};
use crate::{
    change_kind::Change,
    changes::{change_button, change_form, is_offered},
    components::{badge, render_message, render_time, table},
    forms::capitalize,
    request::PageRequest,
    rotations::progress::render_names,
};

pub(super) fn render_health(state: &State, consumer: &Consumer, now: Time) -> Html {
    health_badge(ConsumerHealth::of_consumer(state, consumer, now))
}

fn health_badge(health: ConsumerHealth) -> Html {
    let (text, tone) = health_label(health);
    badge(tone, text)
}

pub(super) fn render_summary(request: &PageRequest, state: &State, consumer: &Consumer) -> Html {
    let is_subscribed = |row: &&Credential| consumer.subscription.covers_credential(&row.name, &row.target);
    let credentials = state.credentials().values().filter(is_subscribed);
    let credentials: Vec<String> = credentials.map(|row| row.name.to_string()).collect();
    html! {
        dl.summary #summary {
            div { dt { "Health" } dd { (render_health(state, consumer, request.now)) } }
            div { dt { "Owner" } dd { (consumer.owner) } }
            @if !consumer.silence.contact.is_empty() { div { dt { "Contact" } dd { (consumer.silence.contact) } } }
            div { dt { "Rotations wait for it" } dd { @if consumer.required { "yes" } @else { "no" } } }
            div {
                dt { "Last acknowledgement" }
                dd { @if let Some(at) = consumer.last_answer { (render_time(at.0, request.now)) } @else { "none yet" } }
            }
            div {
                dt { "Credentials" }
                dd { span { @if credentials.is_empty() { "none" } @else { (render_names(Kind::Credential, &credentials)) } } }
            }
        }
    }
}

pub(super) fn render_details(request: &PageRequest, state: &State, consumer: &Consumer) -> Html {
    let name = consumer.name.as_str();
    let mut outstanding: Vec<&Event> = state.outstanding_events(consumer).collect();
    // The worst status comes first. Within a status, the events of revocations come first.
    outstanding.sort_by_cached_key(|event| {
        (ConsumerHealth::of_event(consumer, event, request.now), event.revocation.is_none())
    });
    let may_waive = is_offered(request, state, Change::Waive, name);
    let headers =
        ["Event", "Type", "Status", "Since", "Due"].into_iter().chain(may_waive.then_some("Action"));
    // An instance that has failed on an event shows its problem in its own row.
    let is_shown_at_instance = |revision: u64| {
        consumer.failures().filter(|(_, failure)| failure.revision == revision).any(|(failed, _)| {
            state
                .instances_of(&consumer.name)
                .any(|(name, row)| name == failed.as_str() && !row.problem.is_empty())
        })
    };
    let rows = html! {
        @for event in outstanding.iter().take(MAX_DETAIL_ROWS) {
            tr id={ "event-" (event.revision) } {
                th scope="row" { (event.revision) }
                td { (render_event_subject(event)) }
                td {
                    div {
                        (health_badge(ConsumerHealth::of_event(consumer, event, request.now)))
                        @if let Some(reason) = consumer.failed.get(&event.revision) {
                            @if !is_shown_at_instance(event.revision) {
                                span.below { (render_message(reason)) }
                            }
                        }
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
    let delivery_problem = consumer.delivery_problem();
    let waived: Vec<String> =
        consumer.waived.iter().rev().take(MAX_DETAIL_ROWS).map(u64::to_string).collect();
    html! {
        @if !delivery_problem.is_empty() {
            p.callout.error #undelivered { "Events do not reach this consumer: " (render_message(&delivery_problem)) }
        }
        (instances::render_rollouts(request, state, consumer))
        (instances::render_instances(request, state, consumer))
        @if !outstanding.is_empty() {
            h2 { "Unacknowledged events" }
            (table("Unacknowledged events, most severe first", &headers.collect::<Vec<_>>(), &rows))
            @if outstanding.len() > MAX_DETAIL_ROWS { p { "and " (outstanding.len() - MAX_DETAIL_ROWS) " more" } }
            @if consumer.channel.webhook().is_some() { div.actions id="actions" { (change_button(request, Change::Wake, name)) } }
        }
        @if !waived.is_empty() {
            p #waived {
                "Waived events: " (waived.join(", "))
                @if consumer.waived.len() > MAX_DETAIL_ROWS { " and " (consumer.waived.len() - MAX_DETAIL_ROWS) " more" }
            }
        }
    }
}

fn render_event_subject(event: &Event) -> Html {
    html! {
        div {
            (capitalize(&event.kind.as_str().replace('-', " "))) ": "
            @match &event.about {
                EventSubject::Version { credential, version } => {
                    a href={ "/ui/" (Kind::Credential.plural()) "/" (credential) } { (credential) } " v" (version)
                },
                EventSubject::Grant(id) => a href={ "/ui/grants/" (id) } { (id) },
            }
            @if let Some(id) = event.revocation {
                small.below { a href={ "/ui/revocations/" (id) } { (id) } ", " (document::wording::reason_code(event.reason.as_str())) }
            }
        }
    }
}
