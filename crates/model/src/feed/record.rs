//! Writes the revocations and events that other parts of the state have decided on.

use std::collections::BTreeMap;

use crate::{
    State, caps,
    feed::event::{CreateRevocation, Event, EventKind, EventSubject, ReasonCode, Revocation},
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, RevocationId},
    resource::{consumer::Consumer, credential::PutCredential, schedule::RotationPolicy},
    time::{Span, Time},
};

impl State {
    pub(crate) fn put_revocation(
        &mut self,
        id: RevocationId,
        actor: &str,
        command: &CreateRevocation,
        revisions: Vec<u64>,
    ) {
        let revocation = Revocation {
            id,
            subject: command.subject.clone(),
            code: command.code,
            reason: command.reason.clone(),
            by: actor.to_owned(),
            at: self.now(),
            revisions,
            deadline: self.now().plus(command.ack_within),
            lifted: None,
            locked_at: None,
        };
        self.write_revocation(revocation);
    }

    pub(crate) fn write_revocation(&mut self, revocation: Revocation) {
        // A restore may also bring a revocation from a ledger that is at a higher level than the backup.
        let locked_at = if self.level() < Level::SIXTH { None } else { revocation.locked_at };
        let revocation =
            Revocation { reason: revocation.reason.stored_at(self.level()), locked_at, ..revocation };
        self.index.update_hold(&revocation);
        hooks::announce(self, CoreEvent::RevocationWritten(&revocation));
        self.feed.revocations.put(revocation.id, revocation);
    }

    pub(crate) fn lift_hold(&mut self, id: RevocationId, at: Time, by: &str) {
        if let Some(hold) = self.revocations().get(&id).cloned() {
            self.write_revocation(Revocation { lifted: Some((at, by.to_owned())), ..hold });
        }
    }

    /// Readers accept the version of any event but a revocation, so such an event would undo a hold for them. From
    /// feature level 6 on, the hold is announced again, and is not acknowledged until that event is too.
    pub(super) fn repeat_hold_after(&mut self, revision: u64, ack_within: Span) {
        if self.level() < Level::SIXTH {
            return;
        }
        let Some(event) = self.events().get(&revision) else { return };
        let EventSubject::Version { credential, version } = &event.about else { return };
        if event.kind == EventKind::CredentialRevoked {
            return;
        }
        let Some(id) = self.find_hold(credential, *version) else { return };
        let Some(mut hold) = self.revocations().get(&id).cloned() else { return };
        let (kind, about) = (EventKind::CredentialRevoked, event.about.clone());
        hold.revisions.extend(self.append_event(kind, about, ReasonCode::Hold, Some(id), ack_within));
        self.write_revocation(hold);
    }

    /// Repeats the holds that an event below feature level 6 has undone for readers.
    pub(crate) fn repeat_undone_holds(&mut self) {
        let mut last_events = BTreeMap::new();
        for event in self.events().values() {
            if let EventSubject::Version { credential, version } = &event.about {
                last_events.insert((credential.clone(), *version), event.revision);
            }
        }
        for ((credential, _), revision) in last_events {
            let ack_within = self.rotation_policy_of(&credential).ack_within;
            self.repeat_hold_after(revision, ack_within);
        }
    }

    pub(crate) fn next_revocation_id(&mut self) -> RevocationId {
        self.counters.revocations += 1;
        RevocationId(self.counters.revocations)
    }

    /// Appends an event that a restore replays, under its original revision.
    pub(crate) fn reinsert_event(&mut self, event: Event) {
        self.advance_revision_to(event.revision);
        self.counters.revision = event.revision;
        if let Some(old) = event.revision.checked_sub(caps::MAX_FEED_EVENTS) {
            self.drop_event_in_restore(old);
        }
        self.feed.events.put(event.revision, event);
    }

    /// Makes `revision` the next event's revision. If that skips revisions, the older events are dropped.
    pub(crate) fn advance_revision_to(&mut self, revision: u64) {
        if revision > self.counters.revision + 1 {
            let revisions: Vec<u64> = self.events().iter().map(|(revision, _)| *revision).collect();
            for old in revisions {
                self.drop_event_in_restore(old);
            }
            self.counters.revision = revision - 1;
        }
    }

    /// A consumer that has not enforced the event of a revocation has missed it, as if the feed had pruned it.
    fn drop_event_in_restore(&mut self, revision: u64) {
        let Some(event) = self.feed.events.remove(&revision) else { return };
        if self.level() >= Level::SIXTH && event.revocation.is_some() {
            self.require_snapshots_for_pruned(&event);
            self.record_missed_revocation(&event);
        }
    }

    /// Makes consumers read these key rings again, so that a former signer drops the private key and a new signer gets it.
    pub(crate) fn announce_rings(&mut self, rings: Vec<(CredentialName, u32)>) {
        for (credential, version) in rings {
            let ack_within = self.rotation_policy_of(&credential).ack_within;
            let subject = EventSubject::Version { credential, version };
            self.append_event(
                EventKind::CredentialStaged,
                subject,
                ReasonCode::Unspecified,
                None,
                ack_within,
            );
        }
    }

    /// Appends an event for the adopted value of a new credential if a subscription already covers it, because consumers
    /// reject a version that the feed has not mentioned.
    pub(crate) fn announce_adoption(&mut self, command: &PutCredential) {
        if self.level() < Level::FIFTH {
            return;
        }
        let is_subscribed = |it: &Consumer| it.subscription.covers_credential(&command.name, &command.target);
        if let Some(adopt) = &command.adopt
            && self.consumers().values().any(is_subscribed)
        {
            let subject = EventSubject::Version { credential: command.name.clone(), version: adopt.version };
            let ack_within = RotationPolicy::default().ack_within;
            self.append_event(
                EventKind::CredentialRotated,
                subject,
                ReasonCode::Unspecified,
                None,
                ack_within,
            );
        }
    }

    pub(crate) fn prune_revocation(&mut self, id: RevocationId) -> Option<Revocation> {
        self.feed.revocations.remove(&id)
    }
}
