//! How far a consumer has come with one event.

use super::Consumer;
use crate::{State, feed::event::EventSubject};

/// Ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReceiptStatus {
    Failed,
    Overdue,
    NotDelivered,
    Delivered,
    Received,
    Waived,
    Enforced,
}

impl ReceiptStatus {
    #[must_use]
    pub fn is_outstanding(self) -> bool {
        self < Self::Waived
    }
}

impl State {
    /// Returns a consumer's status for one revision, and with [`ReceiptStatus::Failed`] the reason. `is_late` says that the
    /// event's deadline has passed.
    #[must_use]
    pub fn receipt_status(
        &self,
        consumer: &Consumer,
        revision: u64,
        is_late: bool,
    ) -> (ReceiptStatus, String) {
        let (status, failure) = consumer.receipt_status(revision, is_late);
        if status == ReceiptStatus::Enforced && self.has_lost_verifier(consumer, revision) {
            return (if is_late { ReceiptStatus::Overdue } else { ReceiptStatus::Received }, failure);
        }
        (status, failure)
    }

    /// Whether the event revokes a key that a lost instance of the consumer may still trust.
    fn has_lost_verifier(&self, consumer: &Consumer, revision: u64) -> bool {
        if consumer.lost_instances.is_empty() {
            return false;
        }
        let versions = match self.events().get(&revision).map(|event| &event.about) {
            Some(EventSubject::Version { credential, version }) => {
                Vec::from_iter(self.versions().get(&(credential.clone(), *version)))
            }
            Some(EventSubject::Grant(_)) => Vec::new(),
            None => self.revocation_at(revision).map(|it| self.keys_ended_by(it)).unwrap_or_default(),
        };
        versions.into_iter().any(|version| {
            version.revoked_revision == Some(revision)
                && !self.lost_instances_trusting(consumer, version).is_empty()
                && self.verifiers_trusting(version).any(|it| it.name == consumer.name)
        })
    }
}

impl Consumer {
    fn receipt_status(&self, revision: u64, is_late: bool) -> (ReceiptStatus, String) {
        let is_received = self.received.contains(revision);
        let status = if self.enforced.contains(revision) {
            ReceiptStatus::Enforced
        } else if self.waived.contains(&revision) {
            ReceiptStatus::Waived
        } else if let Some(reason) = self.failure_of(revision, is_received) {
            return (ReceiptStatus::Failed, reason);
        } else if is_late {
            ReceiptStatus::Overdue
        } else if is_received {
            ReceiptStatus::Received
        } else if self.delivered >= revision {
            ReceiptStatus::Delivered
        } else {
            ReceiptStatus::NotDelivered
        };
        (status, String::new())
    }

    fn failure_of(&self, revision: u64, is_received: bool) -> Option<String> {
        // A webhook gets events in order, so a failure of the first blocks them all.
        let problem = if is_received { String::new() } else { self.delivery_problem() };
        if problem.is_empty() { self.failed.get(&revision).cloned() } else { Some(problem) }
    }
}
