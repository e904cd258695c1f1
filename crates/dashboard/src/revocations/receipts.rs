//! Each consumer's progress in enforcing a revocation.

use document::Tone;
use model::{
    State,
    feed::event::{Event, Revocation, RevocationSubject},
    resource::consumer::{Consumer, ReceiptStatus},
    time::Time,
};

use super::proof::IdentityLogins;

pub(super) const fn tone_and_label(status: ReceiptStatus) -> (Tone, &'static str) {
    match status {
        ReceiptStatus::Failed => (Tone::Bad, "failed"),
        ReceiptStatus::Overdue => (Tone::Bad, "overdue"),
        ReceiptStatus::NotDelivered => (Tone::Warn, "not delivered"),
        ReceiptStatus::Delivered => (Tone::Warn, "delivered"),
        ReceiptStatus::Received => (Tone::Warn, "received"),
        ReceiptStatus::Waived => (Tone::Plain, "waived"),
        ReceiptStatus::Enforced => (Tone::Good, "enforced"),
    }
}

/// One consumer's worst status across all events of the revocation.
pub(super) struct ConsumerReceipt<'a> {
    pub(super) consumer: &'a Consumer,
    pub(super) progress: ReceiptStatus,
    pub(super) failure: String,
    pub(super) deadline: Time,
    /// The revisions of the events that apply to the consumer.
    pub(super) revisions: Vec<u64>,
    /// When the consumer had enforced all of them. `None` if the time was not looked up or not found.
    pub(super) enforced_at: Option<Time>,
}

/// Returns a receipt for each affected consumer, worst status first. Within a status, required consumers come first.
pub(super) fn collect_receipts<'a>(
    state: &'a State,
    logins: &IdentityLogins<'a>,
    revocation: &Revocation,
    now: Time,
) -> Vec<ConsumerReceipt<'a>> {
    let events: Vec<_> = revocation
        .revisions
        .iter()
        .map(|revision_number| (*revision_number, state.events().get(revision_number)))
        .collect();
    // For pruned events, the revocation's subject decides which consumers are affected. This matches the model's rule,
    // but is evaluated only once per consumer.
    let is_pruned = events.iter().any(|(_, event)| event.is_none());
    let credentials = if is_pruned { logins.credentials(state, &revocation.subject) } else { Vec::new() };
    let receipt = |consumer: &'a Consumer| {
        let subscription = &consumer.subscription;
        let is_subscribed = if let RevocationSubject::Grant(id) = &revocation.subject {
            subscription.all
                || state.grants().get(id).is_some_and(|grant| subscription.targets.contains(&grant.target))
        } else {
            credentials
                .iter()
                .any(|credential| subscription.covers_credential(&credential.name, &credential.target))
        };
        let applies_to_consumer = |(revision, event): &&(u64, Option<&Event>)| {
            event.map_or(is_subscribed && *revision > consumer.since, |event| consumer.is_recipient_of(event))
        };
        let applicable = events.iter().filter(applies_to_consumer);
        let statuses = applicable.clone().map(|(revision, event)| {
            let deadline = event.map_or(revocation.deadline, |event| consumer.deadline(event));
            let (progress, failure) = state.receipt_status(consumer, *revision, now >= deadline);
            (progress, deadline, failure)
        });
        let (progress, deadline, failure) = statuses.min()?;
        let revisions = applicable.map(|(revision, _)| *revision).collect();
        Some(ConsumerReceipt { consumer, progress, failure, deadline, revisions, enforced_at: None })
    };
    let mut receipts: Vec<_> = state.consumers().values().filter_map(receipt).collect();
    receipts.sort_by_key(|receipt| (receipt.progress, !receipt.consumer.required));
    receipts
}

pub(super) fn count_with_status(receipts: &[ConsumerReceipt<'_>], progress: ReceiptStatus) -> usize {
    receipts.iter().filter(|receipt| receipt.progress == progress).count()
}

/// Counts sorted receipts by status, such as `1 failed, 2 delivered, 7 enforced`.
pub(super) fn summarize(receipts: &[ConsumerReceipt<'_>]) -> String {
    let groups = receipts.chunk_by(|one, other| one.progress == other.progress);
    let parts = groups
        .filter_map(|group| Some(format!("{} {}", group.len(), tone_and_label(group.first()?.progress).1)));
    if receipts.is_empty() { "none is subscribed".to_owned() } else { parts.collect::<Vec<_>>().join(", ") }
}
