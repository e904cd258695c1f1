//! Replays, on a restored state, the events that consumers recorded after the end of the ledger. These records cannot be
//! verified, so they can revoke a version but never make a revoked one valid again.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    State,
    feed::event::{Event, EventKind, EventSubject, ReasonCode, Revocation, RevocationSubject},
    ledger::{FeedRecord, RecordedSnapshot, RecordedState},
    level::Level,
    name::{CredentialName, GrantId, RevocationId},
    note::note,
    process::grant::{GrantEnd, GrantEvent, transition},
    resource::credential::{Version, VersionState},
    restore::AffectedRows,
    time::{Span, Time},
};

/// The actor of changes that come from consumers' records.
const RESTORE_ACTOR: &str = "restore";

/// How long consumers have to acknowledge an event whose deadline was not recorded.
const DEFAULT_ACK_WITHIN: Span = Span::hours(1);

type VersionKey = (CredentialName, u32);

/// The holds that are known only from consumers' records. A later record may lift these, but no others.
type RecordedHolds = BTreeMap<VersionKey, RevocationId>;

impl State {
    /// Replays the part of `record` after the state's last revision, in order. Returns the number of events.
    pub(crate) fn replay_feed_record(&mut self, record: &FeedRecord, affected: &mut AffectedRows) -> u64 {
        let last_revision = self.counters.revision;
        let (mut replayed, mut holds) = (0, RecordedHolds::new());
        for revision in record.revisions_after(last_revision) {
            if let Some(event) = record.event_at(revision) {
                self.replay_event_effect(event, affected, &mut holds);
                self.reinsert_event(self.with_default_times(event));
                replayed += 1;
            }
            for snapshot in record.snapshots_at(revision) {
                self.replay_snapshot(snapshot, affected);
            }
        }
        self.advance_revision_to(record.revision().saturating_add(1));
        for (consumer, upto) in record.delivered() {
            self.update_consumer_progress(consumer, |consumer| {
                consumer.delivered = consumer.delivered.max(*upto)
            });
        }
        replayed
    }

    /// Fills in the times that the consumer did not record.
    fn with_default_times(&self, event: &Event) -> Event {
        let at = if event.at == Time(0) { self.now() } else { event.at };
        let deadline =
            if event.deadline == Time(0) { self.now().plus(DEFAULT_ACK_WITHIN) } else { event.deadline };
        Event { at, deadline, ..event.clone() }
    }

    /// Applies the effects of `events` that are already in the state's feed.
    pub(crate) fn replay_event_effects(&mut self, events: &[Event], affected: &mut AffectedRows) {
        let mut holds = RecordedHolds::new();
        for event in events {
            self.replay_event_effect(event, affected, &mut holds);
        }
    }

    fn replay_event_effect(&mut self, event: &Event, affected: &mut AffectedRows, holds: &mut RecordedHolds) {
        if let Some(id) = event.revocation {
            self.counters.revocations = self.counters.revocations.max(id.0);
        }
        match &event.about {
            EventSubject::Version { credential, version } => {
                let key = (credential.clone(), *version);
                affected.credentials.insert(credential.clone());
                let is_live = self.ensure_version_row(&key).state.is_live();
                match event.kind {
                    EventKind::CredentialRotated | EventKind::CredentialRestored => {
                        self.replay_activation(&key)
                    }
                    EventKind::CredentialRevoked if event.reason == ReasonCode::Hold => {
                        self.replay_hold(key, event, holds);
                    }
                    EventKind::CredentialRevoked => {
                        if is_live && self.is_withdrawal_reason(event.reason) {
                            self.write_revocation_of_event(&key, event);
                        }
                        self.replay_revocation(&key, Some(event.revision));
                    }
                    EventKind::HoldLifted => self.replay_hold_lift(&key, holds),
                    EventKind::CredentialStaged | EventKind::GrantEnded => {}
                }
            }
            EventSubject::Grant(id) => {
                affected.grants.insert(*id);
                self.replay_grant_end(*id, event);
            }
        }
    }

    /// For each credential in the snapshot, revokes the active and tainted versions that the snapshot does not list.
    fn replay_snapshot(&mut self, snapshot: &RecordedSnapshot, affected: &mut AffectedRows) {
        let named: BTreeSet<&CredentialName> = snapshot.keys().map(|(credential, _)| credential).collect();
        for credential in named {
            affected.credentials.insert(credential.clone());
            let is_unlisted = |version: &&Version| {
                matches!(version.state, VersionState::Active | VersionState::Tainted)
                    && !snapshot.contains_key(&(credential.clone(), version.number))
            };
            let unlisted: Vec<u32> =
                self.versions_of(credential).filter(is_unlisted).map(|version| version.number).collect();
            for number in unlisted {
                self.replay_revocation(&(credential.clone(), number), None);
            }
        }
        for (key, state) in snapshot {
            match state {
                RecordedState::Active => self.replay_activation(key),
                RecordedState::Tainted | RecordedState::Held => {
                    self.ensure_version_row(key);
                }
            }
        }
    }

    /// Makes a version the current one, unless it is known to be no longer live.
    pub(super) fn replay_activation(&mut self, key: &VersionKey) {
        let (credential, number) = key;
        if !self.ensure_version_row(key).state.is_live() {
            return;
        }
        let others: Vec<u32> = self
            .versions_of(credential)
            .filter(|version| version.number != *number && version.state == VersionState::Active)
            .map(|version| version.number)
            .collect();
        for other in others {
            self.update_version(&(credential.clone(), other), |version| {
                version.state = VersionState::Tainted
            });
        }
        self.update_version(key, |version| version.state = VersionState::Active);
        self.set_current_version(credential, Some(*number));
    }

    pub(super) fn replay_revocation(&mut self, key: &VersionKey, revision: Option<u64>) {
        if !self.ensure_version_row(key).state.is_live() {
            return;
        }
        self.mark_version_revoked(key, revision);
        self.withdraw_current_version(&key.0, key.1);
    }

    fn replay_hold(&mut self, key: VersionKey, event: &Event, holds: &mut RecordedHolds) {
        if !self.credentials().contains(&key.0) || self.is_held(&key.0, key.1) {
            return;
        }
        let id = self.write_revocation_of_event(&key, event);
        holds.insert(key, id);
    }

    fn write_revocation_of_event(&mut self, key: &VersionKey, event: &Event) -> RevocationId {
        let unused_id = event.revocation.filter(|id| !self.revocations().contains(id));
        let id = unused_id.unwrap_or_else(|| self.next_revocation_id());
        let revocation = Revocation {
            id,
            subject: RevocationSubject::Version(key.0.clone(), key.1),
            code: event.reason,
            reason: note!(KnownFromConsumer),
            by: RESTORE_ACTOR.to_owned(),
            at: event.at,
            revisions: vec![event.revision],
            deadline: event.deadline,
            lifted: None,
            locked_at: None,
        };
        self.write_revocation(revocation);
        id
    }

    /// Lifts a hold that is known only from consumers' records. Only a person can lift a hold from the ledger.
    fn replay_hold_lift(&mut self, key: &VersionKey, holds: &mut RecordedHolds) {
        let now = self.now();
        if let Some(id) = holds.remove(key) {
            self.lift_hold(id, now, RESTORE_ACTOR);
        }
    }

    /// Ends a grant. If the state does not know the grant, its number is still reserved.
    fn replay_grant_end(&mut self, id: GrantId, event: &Event) {
        self.counters.reserve_grant_id(id);
        let now = self.now();
        let Some(grant) = self.grants().get(&id).filter(|grant| grant.ended.is_none()) else { return };
        let Ok(stage) = transition(grant.stage, GrantEvent::Ended) else { return };
        let mut grant = grant.clone();
        grant.stage = stage;
        grant.progress.cancel_attempt();
        grant.ended = Some((GrantEnd::Ended { by: RESTORE_ACTOR.to_owned() }, now));
        grant.ended_revision = Some(event.revision);
        self.write_restored_grant(grant);
    }

    /// Returns the version, or a placeholder that reserves its number. A pruned version stays destroyed and absent.
    fn ensure_version_row(&mut self, key: &VersionKey) -> Version {
        if let Some(version) = self.versions().get(key) {
            return version.clone();
        }
        let (credential, number) = key;
        // The successor of an aborted version has that version's user again.
        let current = self.credentials().get(credential).and_then(|it| it.current);
        let was_aborted = |it: &Version| {
            self.level() >= Level::SIXTH
                && matches!(it.state, VersionState::Revoked | VersionState::Destroyed)
                && current.is_some_and(|current| current < it.number)
        };
        let previous_user =
            self.versions_of(credential).rfind(|it| !was_aborted(it)).map(|it| it.principal.clone());
        let strategy = self.credentials().get(credential).map(|credential| &credential.strategy);
        let version = Version {
            credential: credential.clone(),
            number: *number,
            state: VersionState::Tainted,
            principal: strategy
                .map(|strategy| strategy.next_username(previous_user.as_deref()).to_owned())
                .unwrap_or_default(),
            sealed: None,
            created: self.now(),
            verified: None,
            revoked: None,
            refused: None,
            revoked_revision: None,
            places: Vec::new(),
            times: Default::default(),
            evidence: None,
        };
        if self.is_version_pruned(credential, *number) {
            return Version { state: VersionState::Destroyed, ..version };
        }
        self.write_version(version.clone());
        version
    }
}
