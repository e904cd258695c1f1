//! The three phases in which a key ring rotates. Each waits for acknowledgements, and no deadline replaces them.
//!
//! 1. `distribute`: verifiers accept the new key.
//! 2. `drain`: signers use it, and whatever the old key has signed expires.
//! 3. Before `prove-refused`: verifiers drop the old key.

mod certificates;
mod reencryption;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{CompletedStages, Rotation, RotationOrder, RotationStage};
use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode},
    name::ConsumerName,
    resource::{
        consumer::Consumer,
        credential::{Credential, Version},
    },
    time::Time,
};

pub use reencryption::ReportReencryption;

/// What a rotation of a key ring records in addition to its stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingProgress {
    /// The candidate that has joined the ring.
    pub staged: Option<u32>,
    /// When the candidate was announced. A hold clears it, because verifiers then drop the candidate.
    pub staged_at: Option<Time>,
    /// The `credential-staged` event that each required verifier must acknowledge.
    pub verifiers: BTreeMap<ConsumerName, u64>,
    pub drain_started: Time,
    /// When the last signer stopped using the old key.
    pub switched_at: Option<Time>,
    /// The consumers that have re-encrypted their data. `None` until the first report.
    pub reencrypted: Option<BTreeSet<ConsumerName>>,
    /// Whether verifiers have dropped the retired keys, so that the proof may run.
    pub is_dropped: bool,
    /// The current phase lasts at least until this time.
    pub wait_until: Option<Time>,
}

impl RotationOrder {
    /// Keys have no sessions to sever. The replacement of a revoked key does not wait for the proof.
    pub(super) const fn ring_stages(self) -> &'static [RotationStage] {
        use RotationStage::{Distribute, Drain, Install, Prepare, ProveRefused, Publish, Retire, Verify};
        match self {
            Self::OverlapFirst => {
                &[Prepare, Install, Distribute, Verify, Publish, Drain, Retire, ProveRefused]
            }
            Self::RevokeFirst => &[Retire, Prepare, Install, Distribute, Verify, Publish, ProveRefused],
            Self::RevokeOnly => &[Retire, ProveRefused],
        }
    }
}

impl CompletedStages {
    /// A bit beyond those of the stages, which selects the stages of a key ring.
    const KEY_RING: u16 = 1 << 15;

    pub(super) const fn none(has_key_ring: bool) -> Self {
        Self(if has_key_ring { Self::KEY_RING } else { 0 })
    }

    pub(super) const fn has_key_ring(self) -> bool {
        self.0 & Self::KEY_RING != 0
    }
}

impl Rotation {
    /// The stages that this rotation goes through, in order.
    #[must_use]
    pub fn stages(&self) -> &'static [RotationStage] {
        if self.ring.is_some() { self.order.ring_stages() } else { self.order.stages() }
    }

    /// The phase of a key ring's rotation, from 1 to 3.
    #[must_use]
    pub fn phase(&self) -> Option<u8> {
        use RotationStage as S;
        self.ring.as_ref()?;
        match self.stage {
            S::Prepare | S::Install | S::Uncertain | S::Distribute | S::Verify => Some(1),
            S::Publish | S::Drain => Some(2),
            S::Retire | S::Sever | S::ProveRefused => Some(3),
            S::Rollback | S::Quarantined | S::Settled | S::Aborted => None,
        }
    }

    /// Until when the current phase waits for caches or tokens to expire.
    #[must_use]
    pub fn ring_wait_until(&self) -> Option<Time> {
        if self.is_in_ring_wait() { self.ring.as_ref()?.wait_until } else { None }
    }

    pub(crate) fn is_in_ring_wait(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            matches!(self.stage, RotationStage::Distribute | RotationStage::Drain)
                || (self.stage == RotationStage::ProveRefused && !ring.is_dropped)
        })
    }

    pub(crate) fn staged_version(&self) -> Option<u32> {
        self.ring.as_ref()?.staged.filter(|staged| self.to == Some(*staged))
    }

    /// Resets the progress of the stage that the rotation has just entered.
    pub(super) fn reset_ring_wait(&mut self, now: Time) {
        let Some(ring) = &mut self.ring else { return };
        ring.wait_until = None;
        ring.is_dropped &= self.stage == RotationStage::ProveRefused;
        if self.stage == RotationStage::Drain {
            (ring.drain_started, ring.switched_at, ring.reencrypted) = (now, None, None);
        }
        if self.stage.is_terminal() {
            **ring = RingProgress::default();
        }
    }
}

impl State {
    /// The event that `rotation` needs `consumer` to acknowledge in its current phase, even if it has done so.
    #[must_use]
    pub fn awaited_revision(&self, rotation: &Rotation, consumer: &Consumer) -> Option<u64> {
        let Some(ring) = &rotation.ring else { return rotation.published_revision };
        let role = consumer.key_role(&rotation.credential);
        match rotation.phase()? {
            1 => rotation.staged_version().and(ring.verifiers.get(&consumer.name).copied()),
            2 if role.signs() => rotation.published_revision,
            3 if role.verifies() => {
                // The newest event that the consumer has not settled, or else the newest of all.
                let dropped = self.retiring_versions(rotation).filter_map(|version| version.revoked_revision);
                dropped.max_by_key(|revision| (!consumer.has_settled(*revision), *revision))
            }
            _ => None,
        }
    }

    /// Whether the current phase continues without this consumer.
    #[must_use]
    pub fn is_excused(&self, rotation: &Rotation, consumer: &Consumer) -> bool {
        !consumer.required
            || self
                .awaited_revision(rotation, consumer)
                .is_some_and(|revision| consumer.waived.contains(&revision))
    }

    /// The events that verifiers must acknowledge in the current stage.
    pub(crate) fn verifier_revisions(&self, rotation: &Rotation) -> BTreeSet<u64> {
        match &rotation.ring {
            Some(ring) if rotation.stage == RotationStage::Distribute => {
                ring.verifiers.values().copied().collect()
            }
            Some(_) => {
                self.retiring_versions(rotation).filter_map(|version| version.revoked_revision).collect()
            }
            None => BTreeSet::new(),
        }
    }

    /// Whether an event changes a key ring without urgency, so that instances restart for it in turns.
    pub(crate) fn is_ring_rollout(&self, revision: u64) -> bool {
        let Some(event) = self.events().get(&revision).filter(|event| event.revocation.is_none()) else {
            return false;
        };
        let EventSubject::Version { credential, .. } = &event.about else { return false };
        let has_key = |row: &&Credential| row.current.is_some() && self.has_key_ring(row);
        let Some(credential) = self.credentials().get(credential).filter(has_key) else { return false };
        let rotation = credential.rotation.and_then(|id| self.rotations().get(&id));
        // An event counts until its deadline even if no phase waits for it, because instances restart for it anyway.
        let is_recent =
            self.now() < event.deadline && rotation.is_none_or(|rotation| rotation.from.is_some());
        is_recent || rotation.is_some_and(|rotation| self.verifier_revisions(rotation).contains(&revision))
    }

    /// Notifies consumers that these keys have left the ring, unless a revocation has done so.
    pub(super) fn announce_dropped_keys(&mut self, rotation: &Rotation, numbers: &[u32]) {
        if rotation.ring.is_none() {
            return;
        }
        for number in numbers {
            let key = (rotation.credential.clone(), *number);
            if self.versions().get(&key).is_some_and(|version| version.revoked_revision.is_none()) {
                let revision = self.announce_key(rotation, EventKind::CredentialRevoked, *number);
                self.update_version(&key, |version| version.revoked_revision = revision);
            }
        }
    }

    /// Whether a signer may have the candidate, from the feed or from a store.
    pub(super) fn may_sign_with_candidate(&self, rotation: &Rotation) -> bool {
        let has_stores =
            self.credentials().get(&rotation.credential).is_some_and(|row| !row.stores.is_empty());
        let is_in_store = has_stores && rotation.completed_stages.contains(RotationStage::Verify);
        rotation.ring.is_some() && (rotation.published_revision.is_some() || is_in_store)
    }

    fn announce_key(&mut self, rotation: &Rotation, kind: EventKind, version: u32) -> Option<u64> {
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version };
        let reason = if kind == EventKind::CredentialStaged {
            ReasonCode::Unspecified
        } else {
            ReasonCode::Superseded
        };
        self.append_event(kind, subject, reason, None, rotation.policy.ack_within)
    }

    fn retiring_versions<'a>(&'a self, rotation: &'a Rotation) -> impl Iterator<Item = &'a Version> {
        rotation
            .retiring
            .iter()
            .filter_map(|number| self.versions().get(&(rotation.credential.clone(), *number)))
    }
}
