//! Consumers that have failed to act on an event, or have not answered. Each counts once, with its worst event.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    feed::event::{Event, EventKind, EventSubject, ReasonCode},
    finding::{Kind, Severity},
    resource::consumer::Consumer,
    time::Time,
};

use super::{Cause, Item, Key, Remedy, Search, Urgency, counted, is_among, selected};
use crate::dashboard::changes::Change;

/// The causes, and the revisions that a required consumer of any owner still has to answer.
pub(super) fn causes(search: Search<'_>) -> (Vec<Cause>, BTreeSet<u64>) {
    let Search { state, selector, now } = search;
    let (mut causes, mut awaited) = (BTreeMap::<Key, Cause>::new(), BTreeSet::new());
    for row in state.consumers().values() {
        let mut open: Vec<&Event> = state.outstanding_of(row).collect();
        if row.required {
            awaited.extend(open.iter().map(|event| event.revision));
        }
        if !is_among(&selector.owners, &row.owner) {
            continue;
        }
        open.retain(|event| is_in_environment(search, event));
        let worst = open.iter().map(|event| (urgency(row, event, now), *event)).min_by_key(|(it, _)| *it);
        let Some((urgency, event)) = worst else { continue };
        let is_late = open.iter().any(|event| row.deadline(event) <= now);
        let key = key(row, urgency, is_late);
        let since = if is_failure(urgency) || !is_late { event.at } else { row.deadline(event) };
        let cause = causes.entry(key.clone()).or_insert_with(|| Cause::new(key, advice(urgency)));
        cause.add(since, std::slice::from_ref(&row.owner), || item(state, row, event, open.len()));
    }
    let titled = causes.into_values().map(|cause| Cause { title: title(&cause), ..cause });
    (titled.collect(), awaited)
}

/// Posts everything that is outstanding again. Only a webhook can be woken.
pub(super) fn resend(state: &State, row: &Consumer) -> Option<Remedy> {
    row.channel.webhook()?;
    let oldest = state.outstanding_of(row).next().map_or(u64::MAX, |event| event.revision.saturating_sub(1));
    let after = oldest.min(row.received.cursor());
    Some(Remedy { field: Some(("after", after)), ..Remedy::new(Change::Wake, &row.name) })
}

fn is_in_environment(Search { state, selector, .. }: Search<'_>, event: &Event) -> bool {
    match &event.about {
        _ if selector.environments.is_empty() => true,
        EventSubject::Version { credential, .. } => selected(state, &Default::default(), credential)
            .is_some_and(|row| is_among(&selector.environments, &row.environment)),
        EventSubject::Grant(_) => true,
    }
}

fn urgency(row: &Consumer, event: &Event, now: Time) -> Urgency {
    let is_revocation = event.revocation.is_some() && event.kind != EventKind::HoldLifted;
    let is_leak = event.reason == ReasonCode::KeyCompromise;
    match (row.failed.contains_key(&event.revision), row.deadline(event) <= now) {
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

fn key(row: &Consumer, urgency: Urgency, is_late: bool) -> Key {
    let kind = match (is_late, row.required) {
        (true, true) => Kind::ReceiptOverdue,
        (true, false) => Kind::ReceiptLate,
        (false, _) => Kind::ReceiptPending,
    };
    // A failure needs a person before its deadline too.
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
    let (who, has) = match cause.items.as_slice() {
        [only] => (format!("`{}`", only.object.trim_start_matches("consumer/")), "has"),
        _ => (counted(cause.total, &format!("{optional}consumer")), "have"),
    };
    match cause.key.urgency {
        Urgency::FailedOnLeak => format!("{who} failed to act on a leak"),
        Urgency::FailedOnRevocation => format!("{who} failed to act on a revocation"),
        Urgency::FailedOnRotation => format!("{who} failed to act on a rotation"),
        Urgency::LateWithRevocation => format!("{who} {has} not answered a revocation in time"),
        Urgency::LateWithRotation => format!("{who} {has} not answered a rotation in time"),
        Urgency::Other => format!("{who} {has} events to answer"),
    }
}

fn item(state: &State, row: &Consumer, event: &Event, open: usize) -> Item {
    let (name, about) = match &event.about {
        EventSubject::Version { credential, .. } => {
            (credential.to_string(), format!("credential/{credential}"))
        }
        EventSubject::Grant(id) => (id.to_string(), format!("grant/{id}")),
    };
    let what = format!("event {} ({} of `{name}`)", event.revision, event.kind.as_str());
    let mut sentences = vec![match row.failed.get(&event.revision) {
        Some(why) => format!("It failed on {what}: “{why}”."),
        None => format!("It has not answered {what}."),
    }];
    if open > 1 {
        sentences.push(format!("{open} of its events are open; the button waives this one."));
    }
    if !row.undelivered.is_empty() {
        sentences.push(format!("Delivery fails: “{}”.", row.undelivered));
    }
    if !row.silence.contact.is_empty() {
        sentences.push(format!("Contact: {}.", row.silence.contact));
    }
    let waive = Remedy { field: Some(("revision", event.revision)), ..Remedy::new(Change::Waive, &row.name) };
    Item {
        object: format!("consumer/{}", row.name),
        related: event.revocation.map(|id| format!("revocation/{id}")).into_iter().chain([about]).collect(),
        text: sentences.join(" "),
        remedies: resend(state, row).into_iter().chain([waive]).collect(),
        ..Item::default()
    }
}
