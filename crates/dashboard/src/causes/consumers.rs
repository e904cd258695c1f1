//! Finds consumers that failed to act on an event or have not acknowledged it. Each consumer is counted once, under its
//! most urgent event.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    feed::event::{Event, EventKind, EventSubject, ReasonCode},
    finding::{Kind, Severity, count_of, describe_event},
    resource::consumer::Consumer,
    time::Time,
};

use super::{
    CauseItem, CauseKey, CauseUrgency, FindingCause, SuggestedChange, SummaryScope, list_matches,
    matching_identity,
};
use crate::change_kind::Change;

/// Returns the causes, and the revisions that any required consumer has yet to acknowledge, regardless of its owner.
pub(super) fn collect_causes(scope: SummaryScope<'_>) -> (Vec<FindingCause>, BTreeSet<u64>) {
    let SummaryScope { state, selector, now } = scope;
    let (mut causes, mut awaited_revisions) = (BTreeMap::<CauseKey, FindingCause>::new(), BTreeSet::new());
    for consumer in state.consumers().values() {
        let mut outstanding: Vec<&Event> = state.outstanding_events(consumer).collect();
        if consumer.required {
            awaited_revisions.extend(outstanding.iter().map(|event| event.revision));
        }
        if !list_matches(&selector.owners, &consumer.owner) {
            continue;
        }
        outstanding
            .retain(|event| is_in_environment(scope, event) && !is_shown_as_halt(scope, consumer, event));
        let worst = outstanding
            .iter()
            .map(|event| (event_urgency(consumer, event, now), *event))
            .min_by_key(|(urgency, _)| *urgency);
        let Some((urgency, event)) = worst else { continue };
        let is_late = outstanding.iter().any(|event| consumer.deadline(event) <= now);
        let key = cause_key(consumer, urgency, is_late);
        let since = if is_failure(urgency) || !is_late { event.at } else { consumer.deadline(event) };
        let cause = causes.entry(key.clone()).or_insert_with(|| FindingCause::new(key, advice_for(urgency)));
        cause.add_item(since, std::slice::from_ref(&consumer.owner), || {
            consumer_item(state, consumer, event, outstanding.len())
        });
    }
    let titled = causes.into_values().map(|cause| FindingCause { title: cause_title(&cause), ..cause });
    (titled.collect(), awaited_revisions)
}

/// Returns the remedy that resends all outstanding events. Only consumers with a webhook have one.
pub(super) fn resend_remedy(state: &State, consumer: &Consumer) -> Option<SuggestedChange> {
    consumer.channel.webhook()?;
    let before_oldest_outstanding =
        state.outstanding_events(consumer).next().map_or(u64::MAX, |event| event.revision.saturating_sub(1));
    let after = before_oldest_outstanding.min(consumer.received.cursor());
    Some(SuggestedChange {
        hidden_field: Some(("after", after)),
        ..SuggestedChange::new(Change::Wake, &consumer.name)
    })
}

fn is_in_environment(SummaryScope { state, selector, .. }: SummaryScope<'_>, event: &Event) -> bool {
    match &event.about {
        _ if selector.environments.is_empty() => true,
        EventSubject::Version { credential, .. } => matching_identity(state, &Default::default(), credential)
            .is_some_and(|identity| list_matches(&selector.environments, &identity.environment)),
        EventSubject::Grant(_) => true,
    }
}

/// Whether the card of a halted rollout already reports this failure. After the deadline, the consumer also counts as late.
fn is_shown_as_halt(scope: SummaryScope<'_>, consumer: &Consumer, event: &Event) -> bool {
    let SummaryScope { state, selector, now } = scope;
    let EventSubject::Version { credential, .. } = &event.about else { return false };
    if event_urgency(consumer, event, now) != CauseUrgency::FailedOnRotation
        || consumer.deadline(event) <= now
        || matching_identity(state, selector, credential).is_none()
    {
        return false;
    }
    let rotation = state.credentials().get(credential).and_then(|row| state.rotations().get(&row.rotation?));
    let Some(rotation) = rotation else { return false };
    // The card names only the instance that has halted the rollout first.
    let first = state.halting_instances(rotation, now).into_iter().min_by_key(|instance| instance.since);
    first.is_some_and(|instance| instance.consumer.name == consumer.name)
}

fn event_urgency(consumer: &Consumer, event: &Event, now: Time) -> CauseUrgency {
    let is_revocation = event.revocation.is_some() && event.kind != EventKind::HoldLifted;
    let is_leak = event.reason == ReasonCode::KeyCompromise;
    match (consumer.failed.contains_key(&event.revision), consumer.deadline(event) <= now) {
        (true, _) if is_leak => CauseUrgency::FailedOnLeak,
        (true, _) if is_revocation => CauseUrgency::FailedOnRevocation,
        (true, _) => CauseUrgency::FailedOnRotation,
        (false, true) if is_revocation => CauseUrgency::LateWithRevocation,
        (false, true) => CauseUrgency::LateWithRotation,
        (false, false) => CauseUrgency::Other,
    }
}

fn is_failure(urgency: CauseUrgency) -> bool {
    urgency <= CauseUrgency::FailedOnRotation
}

fn cause_key(consumer: &Consumer, urgency: CauseUrgency, is_late: bool) -> CauseKey {
    let kind = match (is_late, consumer.required) {
        (true, true) => Kind::ReceiptOverdue,
        (true, false) => Kind::ReceiptLate,
        (false, _) => Kind::ReceiptPending,
    };
    // A failure needs attention even before the deadline. `min` picks the more severe of two severities.
    let severity = match urgency {
        CauseUrgency::FailedOnLeak | CauseUrgency::FailedOnRevocation => Severity::Critical,
        CauseUrgency::FailedOnRotation => kind.severity().min(Severity::Warning),
        CauseUrgency::LateWithRevocation | CauseUrgency::LateWithRotation | CauseUrgency::Other => {
            kind.severity()
        }
    };
    CauseKey { severity, urgency, kind, label: String::new() }
}

const fn advice_for(urgency: CauseUrgency) -> &'static str {
    match urgency {
        CauseUrgency::FailedOnLeak | CauseUrgency::FailedOnRevocation => {
            "The revoked login may still be accepted or used there. Ask the owner to fix the error and acknowledge again, or waive \
             the acknowledgement if you have resolved it another way."
        }
        CauseUrgency::FailedOnRotation => {
            "The old version may still be in use there. Ask the owner to fix the error and acknowledge again, or waive the acknowledgement."
        }
        CauseUrgency::LateWithRevocation => {
            "The revoked login may still be accepted or used there. Contact the owner. A consumer that no longer exists delays every \
             event until it is removed: `revolve consumer remove`."
        }
        CauseUrgency::LateWithRotation => {
            "The old version may still be in use there. Contact the owner. A consumer that no longer exists delays every event until \
             it is removed: `revolve consumer remove`."
        }
        CauseUrgency::Other => "The deadline has not passed yet.",
    }
}

fn cause_title(cause: &FindingCause) -> String {
    let optional = if cause.kind() == Kind::ReceiptLate { "optional " } else { "" };
    let (subject, has) = match cause.items.as_slice() {
        [only] => (format!("`{}`", only.object.trim_start_matches("consumer/")), "has"),
        _ => (count_of(cause.total, &format!("{optional}consumer")), "have"),
    };
    match cause.key.urgency {
        CauseUrgency::FailedOnLeak => format!("{subject} failed to act on a leak"),
        CauseUrgency::FailedOnRevocation => format!("{subject} failed to act on a revocation"),
        CauseUrgency::FailedOnRotation => format!("{subject} failed to act on a rotation"),
        CauseUrgency::LateWithRevocation => format!("{subject} {has} not acknowledged a revocation in time"),
        CauseUrgency::LateWithRotation => format!("{subject} {has} not acknowledged a rotation in time"),
        CauseUrgency::Other => format!("{subject} {has} events to acknowledge"),
    }
}

fn consumer_item(state: &State, consumer: &Consumer, event: &Event, outstanding: usize) -> CauseItem {
    let subject_object = match &event.about {
        EventSubject::Version { credential, .. } => format!("credential/{credential}"),
        EventSubject::Grant(id) => format!("grant/{id}"),
    };
    let (name, change) = (&consumer.name, describe_event(event));
    let mut sentences = vec![match consumer.failed.get(&event.revision) {
        Some(reason) => format!("Consumer `{name}` has failed on {change}, and reported “{reason}”."),
        None => format!("Consumer `{name}` has not acknowledged {change}."),
    }];
    if outstanding > 1 {
        sentences.push(format!("It has {outstanding} pending events, and the button waives only this one."));
    }
    if !consumer.undelivered.is_empty() {
        sentences.push(format!("Events do not reach it, and the last error was “{}”.", consumer.undelivered));
    }
    if !consumer.silence.contact.is_empty() {
        sentences.push(format!("Its contact is {}.", consumer.silence.contact));
    }
    let waive = SuggestedChange {
        hidden_field: Some(("revision", event.revision)),
        ..SuggestedChange::new(Change::Waive, &consumer.name)
    };
    CauseItem {
        object: format!("consumer/{}", consumer.name),
        related: event
            .revocation
            .map(|id| format!("revocation/{id}"))
            .into_iter()
            .chain([subject_object])
            .collect(),
        text: sentences.join(" "),
        remedies: resend_remedy(state, consumer).into_iter().chain([waive]).collect(),
        ..CauseItem::default()
    }
}
