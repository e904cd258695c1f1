//! Keeps the table of fingerprints in step with the versions, grants and tokens that a command has changed.

use serde::{Deserialize, Serialize};

use super::{LeakSubject, SubjectFingerprints};
use crate::{
    State,
    access::token::Token,
    caps,
    ledger::LedgerFact,
    level::Level,
    name::{GrantId, TokenName},
    sealed::{Ciphertext, Fingerprint},
    table::Row,
};

/// Each kind of subject has its own queue, so that a stream of leases evicts only leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum RemovalQueue {
    Versions,
    Grants,
    Leases,
    Tokens,
}

/// A subject whose row is gone but whose fingerprints are still kept. The key is its position in a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemovedSubject {
    subject: LeakSubject,
}

impl Row for RemovedSubject {
    type Key = (RemovalQueue, u64);
    const TAG: u8 = 232;
    const SINCE: Level = Level::FOURTH;
    const IN_AUDIT_DIGEST: bool = false;
}

const _: () = assert!(caps::MAX_TOKEN_SECRETS < caps::MAX_FINGERPRINTS, "every valid secret must fit");

impl State {
    /// Handles a version or grant that was written or removed. Returns the fact that lets a restore recognize a value
    /// that is newer than the backup.
    pub(crate) fn track_value_fingerprints(
        &mut self,
        subject: LeakSubject,
        old: Option<&Ciphertext>,
    ) -> Option<LedgerFact> {
        self.fingerprint_key()?;
        let sealed = match &subject {
            LeakSubject::Version(name, number) => {
                self.versions().get(&(name.clone(), *number)).map(Row::sealed_secret)
            }
            LeakSubject::Grant(id) => self.grants().get(id).map(Row::sealed_secret),
            LeakSubject::Token { .. } | LeakSubject::GatePassword(..) | LeakSubject::Admin(_) => return None,
        };
        let Some(sealed) = sealed else {
            self.enqueue_removed_subject(subject);
            return None;
        };
        let fingerprints: Vec<_> = sealed.filter(|new| old != Some(new))?.fingerprints().collect();
        // A restored cluster repeats the backfill by itself.
        let is_backfill = old.is_some_and(|old| !old.has_fingerprints());
        (self.record_fingerprints(&subject, &fingerprints) && !is_backfill)
            .then_some(LedgerFact::Fingerprints { subject, fingerprints })
    }

    /// Handles a token that was written, replaced or removed.
    pub(crate) fn track_token_fingerprints(&mut self, name: &TokenName, old: Option<&Token>) {
        let subject = |token: &Token| LeakSubject::Token { name: name.clone(), created: token.issued };
        if let Some(removed) = old.map(subject).filter(|old| !self.has_subject_row(old)) {
            self.enqueue_removed_subject(removed);
        }
        if let Some(token) = self.tokens().get(name) {
            let hashes = [&token.hash].into_iter().chain(token.secrets.iter().map(|secret| &secret.hash));
            let fingerprints: Vec<_> = hashes.map(Fingerprint::from_hash).collect();
            self.record_fingerprints(&subject(token), &fingerprints);
        }
    }

    /// Adds a subject's current fingerprints, and drops its oldest other ones beyond the limit. Returns whether any was new.
    pub(crate) fn record_fingerprints(&mut self, subject: &LeakSubject, current: &[Fingerprint]) -> bool {
        let known = self.features.leaks.fingerprints.get(subject).map_or(&[][..], |row| &row.values);
        if self.fingerprint_key().is_none() || current.iter().all(|value| known.contains(value)) {
            return false;
        }
        let mut values: Vec<_> = known.iter().filter(|value| !current.contains(value)).copied().collect();
        for value in current {
            if !values.contains(value) {
                values.push(*value);
            }
        }
        let values = values.split_off(values.len().saturating_sub(caps::MAX_FINGERPRINTS));
        self.write_fingerprints(
            subject.clone(),
            SubjectFingerprints { values, is_unproven: false, released: None },
        );
        true
    }

    pub(super) fn write_fingerprints(&mut self, subject: LeakSubject, row: SubjectFingerprints) {
        if let Some(old) = self.features.leaks.fingerprints.get(&subject) {
            self.index.features.remove_fingerprints(&subject, old);
        }
        self.index.features.add_fingerprints(&subject, &row);
        self.features.leaks.fingerprints.put(subject, row);
    }

    /// Keeps the fact that a grant's login may still work, before the grant is pruned with its evidence.
    pub(crate) fn keep_missing_proof(&mut self, id: GrantId) {
        let is_unproven = self.grants().get(&id).is_some_and(|grant| grant.proven_refused_at().is_none());
        if is_unproven && self.level() >= Level::SIXTH {
            self.features.leaks.fingerprints.update(&LeakSubject::Grant(id), |row| row.is_unproven = true);
        }
    }

    fn enqueue_removed_subject(&mut self, subject: LeakSubject) {
        if !self.fingerprints().contains(&subject) {
            return;
        }
        let (queue, capacity) = match &subject {
            LeakSubject::Version(..) => (RemovalQueue::Versions, caps::MAX_PRUNED_VERSION_FINGERPRINTS),
            LeakSubject::Grant(id) if id.is_lease() => (RemovalQueue::Leases, caps::MAX_PRUNED_FINGERPRINTS),
            LeakSubject::Grant(_) => (RemovalQueue::Grants, caps::MAX_PRUNED_FINGERPRINTS),
            LeakSubject::Token { .. } => (RemovalQueue::Tokens, caps::MAX_PRUNED_FINGERPRINTS),
            LeakSubject::GatePassword(..) | LeakSubject::Admin(_) => return,
        };
        let last = self.removed_subjects().range((queue, 0)..=(queue, u64::MAX)).next_back();
        let position = last.map_or(0, |((_, position), _)| position.saturating_add(1));
        self.features.leaks.removed_subjects.put((queue, position), RemovedSubject { subject });
        // Beyond the capacity, the oldest subject loses its fingerprints, unless its row exists again.
        if let Some(oldest) = position.checked_sub(capacity)
            && let Some(RemovedSubject { subject }) =
                self.features.leaks.removed_subjects.remove(&(queue, oldest))
            && !self.has_subject_row(&subject)
            && let Some(row) = self.features.leaks.fingerprints.remove(&subject)
        {
            self.index.features.remove_fingerprints(&subject, &row);
        }
    }
}
