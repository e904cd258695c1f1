//! What is still known about a revocation after the feed has pruned its events. This applies from feature level 6 on.

use std::collections::BTreeSet;

use super::event::{Event, EventKind, EventSubject, Revocation, RevocationSubject};
use crate::{
    State, caps,
    level::Level,
    name::CredentialName,
    resource::{consumer::Consumer, credential::Version},
};

impl State {
    /// Records which consumers have not enforced the pruned `event`. Their cursors stay before it, so a later
    /// receipt does not count for it, and they get a snapshot when they start again.
    pub(super) fn record_missed_revocation(&mut self, event: &Event) {
        if self.level() < Level::SIXTH || event.revocation.is_none() {
            return;
        }
        let has_missed = |consumer: &&Consumer| {
            consumer.is_recipient_of(event)
                && !consumer.enforced.contains(event.revision)
                && consumer.missed_revocations.len() < caps::MAX_FAILED_RECEIPTS
        };
        for name in Vec::from_iter(self.consumers().values().filter(has_missed).map(|it| it.name.clone())) {
            self.update_consumer_progress(&name, |consumer| {
                consumer.missed_revocations.insert(event.revision);
            });
        }
    }

    /// The pruned events of revocations that the consumer has missed. It stores only the oldest ones, so if that list is
    /// full, the rest are looked up in the revocations.
    pub(super) fn missed_revocations_of(&self, consumer: &Consumer) -> BTreeSet<u64> {
        let mut missed = consumer.missed_revocations.clone();
        if missed.len() >= caps::MAX_FAILED_RECEIPTS
            && let Some(&newest) = consumer.missed_revocations.last()
        {
            let unrecorded = newest + 1..=self.history_starts_after();
            let covered = self
                .revocations()
                .values()
                .filter(|it| self.subscription_covers(&it.subject, &consumer.subscription));
            let revisions = covered.flat_map(|it| it.revisions.iter().copied());
            missed.extend(revisions.filter(|it| unrecorded.contains(it) && !consumer.enforced.contains(*it)));
        }
        missed
    }

    /// Keeps the receipts above a missed revocation from growing with every event. `missed` is the result of
    /// [`Self::missed_revocations_of`], and `awaited` are the events of open rotations.
    pub(super) fn compact_receipts(
        &self,
        consumer: &mut Consumer,
        mut missed: BTreeSet<u64>,
        awaited: impl Iterator<Item = u64>,
    ) {
        missed.retain(|revision| !consumer.enforced.contains(*revision));
        consumer.missed_revocations = missed.iter().copied().take(caps::MAX_FAILED_RECEIPTS).collect();
        if missed.is_empty() {
            return;
        }
        let last = self.history_starts_after();
        let required = BTreeSet::from_iter(awaited.chain(missed));
        let shared = [&mut consumer.received, &mut consumer.enforced];
        for receipts in shared.into_iter().chain(consumer.instance_enforced.values_mut()) {
            receipts.close_gaps(last, &required);
        }
    }

    /// The events of all revocations.
    pub(crate) fn revocation_revisions(&self) -> BTreeSet<u64> {
        self.revocations().values().flat_map(|revocation| &revocation.revisions).copied().collect()
    }

    /// The revocation that an event belongs to.
    pub(crate) fn revocation_at(&self, revision: u64) -> Option<&Revocation> {
        match self.events().get(&revision) {
            Some(event) => self.revocations().get(&event.revocation?),
            None if self.level() < Level::SIXTH => None,
            None => self.revocations().values().find(|it| it.revisions.contains(&revision)),
        }
    }

    /// The versions of key rings that a revocation has ended.
    pub(crate) fn keys_ended_by(&self, revocation: &Revocation) -> Vec<&Version> {
        self.versions_ended_by(revocation, |name| self.is_key_ring(name))
    }

    /// The versions of the selected credentials that a revocation has ended, whether or not the feed still has its events.
    pub(crate) fn versions_ended_by(
        &self,
        revocation: &Revocation,
        is_selected: impl Fn(&CredentialName) -> bool,
    ) -> Vec<&Version> {
        let events = revocation.revisions.iter().filter_map(|revision| self.events().get(revision));
        let mut names = BTreeSet::from_iter(events.filter_map(|event| match &event.about {
            EventSubject::Version { credential, .. } if event.kind == EventKind::CredentialRevoked => {
                Some(credential)
            }
            EventSubject::Version { .. } | EventSubject::Grant(_) => None,
        }));
        if self.level() >= Level::SIXTH && revocation.revisions.iter().any(|at| !self.events().contains(at)) {
            names.extend(self.credentials_named_by(&revocation.subject));
        }
        let revisions = BTreeSet::from_iter(&revocation.revisions);
        let versions =
            names.into_iter().filter(|name| is_selected(name)).flat_map(|name| self.versions_of(name));
        versions.filter(|it| it.revoked_revision.is_some_and(|at| revisions.contains(&at))).collect()
    }

    fn credentials_named_by<'a>(&'a self, subject: &'a RevocationSubject) -> Vec<&'a CredentialName> {
        match subject {
            RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => vec![name],
            RevocationSubject::Credentials(names) => names.iter().collect(),
            RevocationSubject::Identity(identity) => self.index.credentials_of(identity).collect(),
            RevocationSubject::Grant(_) => Vec::new(),
        }
    }
}
