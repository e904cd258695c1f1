//! Finds consumers that failed to act on an event or have not acknowledged it. Each consumer is counted once, under its
//! most urgent event.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    feed::event::{Event, EventKind, EventSubject, ReasonCode},
    finding::{Kind, Severity},
    resource::consumer::Consumer,
    time::Time,
};

use super::{Cause, Item, Key, Remedy, Search, Urgency, counted, is_among, selected};
use crate::changes::Change;

/// Returns the causes, and the revisions that any required consumer has yet to acknowledge, regardless of its owner.
pub(super) fn causes(scope: Search<'_>) -> (Vec<Cause>, BTreeSet<u64>) {
    let Search { state, selector, now } = scope;
    let (mut causes, mut awaited) = (BTreeMap::<Key, Cause>::new(), BTreeSet::new());
    for consumer in state.consumers().values() {
        let mut outstanding: Vec<&Event> = state.outstanding_of(consumer).collect();
        if consumer.required {
            awaited.extend(outstanding.iter().map(|event| event.revision));
        }
        if !is_among(&selector.owners, &consumer.owner) {
            continue;
        }
        outstanding.retain(|event| is_in_environment(scope, event));
        let worst =
            outstanding.iter().map(|event| (urgency(consumer, event, now), *event)).min_by_key(|(it, _)| *it);
        let Some((urgency, event)) = worst else { continue };
        let is_late = outstanding.iter().any(|event| consumer.deadline(event) <= now);
        let key = key(consumer, urgency, is_late);
        let since = if is_failure(urgency) || !is_late { event.at } else { consumer.deadline(event) };
        let cause = causes.entry(key.clone()).or_insert_with(|| Cause::new(key, advice(urgency)));
        cause.add(since, std::slice::from_ref(&consumer.owner), || {
            item(state, consumer, event, outstanding.len())
        });
    }
    let titled = causes.into_values().map(|cause| Cause { title: title(&cause), ..cause });
    (titled.collect(), awaited)
}

/// Returns the remedy that resends all outstanding events. Only consumers with a webhook have one.
pub(super) fn resend(state: &State, consumer: &Consumer) -> Option<Remedy> {
    consumer.channel.webhook()?;
    let oldest =
        state.outstanding_of(consumer).next().map_or(u64::MAX, |event| event.revision.saturating_sub(1));
    let after = oldest.min(consumer.received.cursor());
    Some(Remedy { field: Some(("after", after)), ..Remedy::new(Change::Wake, &consumer.name) })
}

fn is_in_environment(Search { state, selector, .. }: Search<'_>, event: &Event) -> bool {
    match &event.about {
        _ if selector.environments.is_empty() => true,
        EventSubject::Version { credential, .. } => selected(state, &Default::default(), credential)
            .is_some_and(|identity| is_among(&selector.environments, &identity.environment)),
        EventSubject::Grant(_) => true,
    }
}

fn urgency(consumer: &Consumer, event: &Event, now: Time) -> Urgency {
    let is_revocation = event.revocation.is_some() && event.kind != EventKind::HoldLifted;
    let is_leak = event.reason == ReasonCode::KeyCompromise;
    match (consumer.failed.contains_key(&event.revision), consumer.deadline(event) <= now) {
        (true, _) if is_leak => Urgency::FailedOnLeak,
        (true, _) if is_revocation => Urgency::FailedOnRevocation,
        (true, _) => Urgency::FailedOnRotation,
        (false, true) if is_revocation => Urgency::LateWithRevocation,
        (false, true) => Urgency::LateWithRotation,
        (false, false) => Urgency::Other,
    }
}

fn is_failure(urgency: Urgency) -> bool {
    urgency <= Urgency::FailedOnRotation
}

fn key(consumer: &Consumer, urgency: Urgency, is_late: bool) -> Key {
    let kind = match (is_late, consumer.required) {
        (true, true) => Kind::ReceiptOverdue,
        (true, false) => Kind::ReceiptLate,
        (false, _) => Kind::ReceiptPending,
    };
    // A failure needs attention even before the deadline.
    let severity = match urgency {
        Urgency::FailedOnLeak | Urgency::FailedOnRevocation => Severity::Critical,
        Urgency::FailedOnRotation => kind.severity().min(Severity::Warning),
        Urgency::LateWithRevocation | Urgency::LateWithRotation | Urgency::Other => kind.severity(),
    };
    Key { severity, urgency, kind, label: String::new() }
}

const fn advice(urgency: Urgency) -> &'static str {
    match urgency {
        Urgency::FailedOnLeak | Urgency::FailedOnRevocation => {
            "The revoked login may still be accepted or used there. Have the owner mend the error and answer again, or waive \
             the answer if you have seen to it another way."
        }
        Urgency::FailedOnRotation => {
            "The old version may still be in use there. Have the owner mend the error and answer again, or waive the answer."
        }
        Urgency::LateWithRevocation => {
            "The revoked login may still be accepted or used there. Ask the owner. A consumer that is gone holds up every \
             event until it is removed: `revolve consumer remove`."
        }
        Urgency::LateWithRotation => {
            "The old version may still be in use there. Ask the owner. A consumer that is gone holds up every event until \
             it is removed: `revolve consumer remove`."
        }
        Urgency::Other => "There is still time to answer.",
    }
}

fn title(cause: &Cause) -> String {
    let optional = if cause.kind() == Kind::ReceiptLate { "optional " } else { "" };
    let (subject, has) = match cause.items.as_slice() {
        [only] => (format!("`{}`", only.object.trim_start_matches("consumer/")), "has"),
        _ => (counted(cause.total, &format!("{optional}consumer")), "have"),
    };
    match cause.key.urgency {
        Urgency::FailedOnLeak => format!("{subject} failed to act on a leak"),
        Urgency::FailedOnRevocation => format!("{subject} failed to act on a revocation"),
        Urgency::FailedOnRotation => format!("{subject} failed to act on a rotation"),
        Urgency::LateWithRevocation => format!("{subject} {has} not answered a revocation in time"),
        Urgency::LateWithRotation => format!("{subject} {has} not answered a rotation in time"),
        Urgency::Other => format!("{subject} {has} events to answer"),
    }
}

fn item(state: &State, consumer: &Consumer, event: &Event, outstanding: usize) -> Item {
    let (name, about) = match &event.about {
        EventSubject::Version { credential, .. } => {
            (credential.to_string(), format!("credential/{credential}"))
        }
        EventSubject::Grant(id) => (id.to_string(), format!("grant/{id}")),
    };
    let event_label = format!("event {} ({} of `{name}`)", event.revision, event.kind.as_str());
    let mut sentences = vec![match consumer.failed.get(&event.revision) {
        Some(reason) => format!("It failed on {event_label}: “{reason}”."),
        None => format!("It has not answered {event_label}."),
    }];
    if outstanding > 1 {
        sentences.push(format!("{outstanding} of its events are open; the button waives this one."));
    }
    if !consumer.undelivered.is_empty() {
        sentences.push(format!("Delivery fails: “{}”.", consumer.undelivered));
    }
    if !consumer.silence.contact.is_empty() {
        sentences.push(format!("Contact: {}.", consumer.silence.contact));
    }
    let waive =
        Remedy { field: Some(("revision", event.revision)), ..Remedy::new(Change::Waive, &consumer.name) };
    Item {
        object: format!("consumer/{}", consumer.name),
        related: event.revocation.map(|id| format!("revocation/{id}")).into_iter().chain([about]).collect(),
        text: sentences.join(" "),
        remedies: resend(state, consumer).into_iter().chain([waive]).collect(),
        ..Item::default()
    }
}
