//! Each consumer's progress in enforcing a revocation.

use api::document::Tone;
use model::{
    State,
    feed::event::{Event, Revocation, Subject},
    resource::consumer::Consumer,
    time::Time,
};

use super::proof::Holdings;

/// Ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    Failed,
    Overdue,
    NotDelivered,
    Delivered,
    Received,
    Waived,
    Enforced,
}

impl Progress {
    pub(super) const fn status(self) -> (Tone, &'static str) {
        match self {
            Self::Failed => (Tone::Bad, "failed"),
            Self::Overdue => (Tone::Bad, "overdue"),
            Self::NotDelivered => (Tone::Warn, "not delivered"),
            Self::Delivered => (Tone::Warn, "delivered"),
            Self::Received => (Tone::Warn, "received"),
            Self::Waived => (Tone::Plain, "waived"),
            Self::Enforced => (Tone::Good, "enforced"),
        }
    }

    pub(super) fn is_open(self) -> bool {
        self < Self::Waived
    }
}

/// One consumer's worst status across all events of the revocation.
pub(super) struct Receipt<'a> {
    pub(super) consumer: &'a Consumer,
    pub(super) progress: Progress,
    pub(super) failure: String,
    pub(super) deadline: Time,
    /// The revisions of the events that apply to the consumer.
    pub(super) revisions: Vec<u64>,
    /// When the consumer had enforced all of them. `None` if the time was not looked up or not found.
    pub(super) enforced: Option<Time>,
}

/// Returns a receipt for each affected consumer, worst status first. Within a status, required consumers come first.
pub(super) fn of<'a>(
    state: &'a State,
    holdings: &Holdings<'a>,
    row: &Revocation,
    now: Time,
) -> Vec<Receipt<'a>> {
    let events: Vec<_> = row.revisions.iter().map(|at| (*at, state.events().get(at))).collect();
    // For pruned events, the revocation's subject decides which consumers are affected. This matches the model's rule,
    // but is evaluated only once per consumer.
    let is_pruned = events.iter().any(|(_, event)| event.is_none());
    let credentials = if is_pruned { holdings.credentials(state, &row.subject) } else { Vec::new() };
    let receipt = |consumer: &'a Consumer| {
        let subscription = &consumer.subscription;
        let is_subscribed = if let Subject::Grant(id) = &row.subject {
            subscription.all
                || state.grants().get(id).is_some_and(|it| subscription.targets.contains(&it.target))
        } else {
            credentials.iter().any(|it| subscription.covers_credential(&it.name, &it.target))
        };
        let is_owed = |(revision, event): &&(u64, Option<&Event>)| {
            event.map_or(is_subscribed && *revision > consumer.since, |event| consumer.is_owed(event))
        };
        let owed = events.iter().filter(is_owed);
        let statuses = owed.clone().map(|(revision, event)| {
            let deadline = event.map_or(row.deadline, |event| consumer.deadline(event));
            let (progress, failure) = progress(consumer, *revision, now >= deadline);
            (progress, deadline, failure)
        });
        let (progress, deadline, failure) = statuses.min()?;
        let revisions = owed.map(|(revision, _)| *revision).collect();
        Some(Receipt { consumer, progress, failure, deadline, revisions, enforced: None })
    };
    let mut all: Vec<_> = state.consumers().values().filter_map(receipt).collect();
    all.sort_by_key(|it| (it.progress, !it.consumer.required));
    all
}

fn progress(consumer: &Consumer, revision: u64, is_late: bool) -> (Progress, String) {
    if consumer.has_settled(revision) {
        let is_enforced = consumer.enforced.contains(revision);
        return (if is_enforced { Progress::Enforced } else { Progress::Waived }, String::new());
    }
    let is_received = consumer.received.contains(revision);
    let delivery_error = (!is_received).then(|| consumer.why_untold()).filter(|reason| !reason.is_empty());
    let progress = match delivery_error.or_else(|| consumer.failed.get(&revision).cloned()) {
        Some(failure) => return (Progress::Failed, failure),
        None if is_late => Progress::Overdue,
        None if is_received => Progress::Received,
        None if consumer.delivered >= revision => Progress::Delivered,
        None => Progress::NotDelivered,
    };
    (progress, String::new())
}

pub(super) fn count(all: &[Receipt<'_>], progress: Progress) -> usize {
    all.iter().filter(|it| it.progress == progress).count()
}

/// Counts sorted receipts by status, such as `1 failed, 2 delivered, 7 enforced`.
pub(super) fn summary(all: &[Receipt<'_>]) -> String {
    let groups = all.chunk_by(|one, other| one.progress == other.progress);
    let parts =
        groups.filter_map(|group| Some(format!("{} {}", group.len(), group.first()?.progress.status().1)));
    if all.is_empty() { "none is subscribed".to_owned() } else { parts.collect::<Vec<_>>().join(", ") }
}
