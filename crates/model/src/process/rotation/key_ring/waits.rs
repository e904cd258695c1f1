//! Decides when each phase of a key ring's rotation is complete.

use crate::{
    State, caps,
    feed::event::EventKind,
    mutations::{Mutation, is_mutated},
    name::{ConsumerName, CredentialName, RotationId},
    note::NoteCode,
    process::rotation::{Rotation, RotationEvent, RotationOrder, RotationStage, transition},
    resource::{consumer::Consumer, credential::Credential},
    time::{Span, Time},
};

/// A phase is complete once it is acknowledged and `until` has passed.
struct PhaseWait {
    is_acknowledged: bool,
    until: Option<Time>,
    /// The history entry for the end of the wait.
    note: NoteCode,
}

impl State {
    /// Advances a key ring's rotation if its phase is complete. Does nothing for other rotations.
    pub(crate) fn check_ring_wait(&mut self, id: RotationId) {
        if !self.rotations().get(&id).is_some_and(Rotation::is_in_ring_wait) {
            return;
        }
        self.update_job_wait(id);
        let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
        let Some(credential) = self.credentials().get(&rotation.credential).cloned() else { return };
        let wait = if rotation.stage == RotationStage::Distribute {
            self.stage_candidate(&mut rotation, &credential);
            self.distribution_wait(&rotation, &credential)
        } else if rotation.stage == RotationStage::Drain {
            self.signer_wait(&mut rotation, &credential)
        } else {
            self.drop_wait(&rotation, &credential)
        };
        let until =
            wait.until.filter(|until| *until > self.now()).max(self.unknown_replica_deadline(&rotation));
        rotation.ring.get_or_insert_default().wait_until = until;
        let is_complete = wait.is_acknowledged && until.is_none();
        let is_unconfirmed = is_complete
            && rotation.stage == RotationStage::Drain
            && self.await_ring_confirmation(&mut rotation);
        if is_complete && !is_unconfirmed {
            self.finish_ring_wait(rotation, wait.note);
        } else if self.rotations().get(&id) != Some(&rotation) {
            self.write_rotation(rotation);
        }
    }

    pub(crate) fn check_ring_wait_of(&mut self, credential: &CredentialName) {
        if let Some(id) = self.credentials().get(credential).and_then(|row| row.rotation) {
            self.check_ring_wait(id);
        }
    }

    /// Adds the candidate to the ring. It is announced again if a verifier was added since the last event.
    fn stage_candidate(&mut self, rotation: &mut Rotation, credential: &Credential) {
        let Some(to) = rotation.to else { return };
        let mut ring = rotation.ring.take().unwrap_or_default();
        let is_held = self.is_held(&credential.name, to);
        let is_new_candidate = ring.staged.replace(to) != Some(to);
        if is_new_candidate || is_held {
            ring.staged_at = None;
            ring.verifiers.clear();
        }
        let required = self.verifiers_of(credential).filter(|consumer| consumer.required);
        let required: Vec<ConsumerName> = required.map(|consumer| consumer.name.clone()).collect();
        ring.verifiers.retain(|name, _| required.binary_search(name).is_ok());
        let needs_announcement = ring.staged_at.is_none() || ring.verifiers.len() < required.len();
        if needs_announcement
            && !is_held
            && let Some(revision) = self.announce_key(rotation, EventKind::CredentialStaged, to)
        {
            ring.staged_at.get_or_insert(self.now());
            for name in required {
                ring.verifiers.entry(name).or_insert(revision);
            }
        }
        rotation.ring = Some(ring);
    }

    fn distribution_wait(&self, rotation: &Rotation, credential: &Credential) -> PhaseWait {
        let staged_at = rotation.ring.as_ref().and_then(|ring| ring.staged_at);
        if self.do_verifiers_delay_replacement(rotation, credential) {
            let max_wait = rotation.policy.ack_within.min(caps::KEYLESS_PATIENCE);
            return PhaseWait {
                is_acknowledged: staged_at.is_some(),
                until: staged_at.map(|at| at.plus(max_wait)),
                note: NoteCode::VerifiersLate,
            };
        }
        let has_verifiers = rotation.ring.as_ref().is_some_and(|ring| !ring.verifiers.is_empty());
        // Applications that only read a store cannot acknowledge, so they get the whole overlap.
        let overlap =
            if has_verifiers || credential.stores.is_empty() { Span(0) } else { rotation.policy.overlap_max };
        let until = staged_at.map(|at| credential.jwks_refreshed_at(at).max(at.plus(overlap)));
        PhaseWait {
            is_acknowledged: staged_at.is_some()
                && rotation.job_wait_until.is_none()
                && (self.awaited_consumers(rotation).next().is_none()
                    || is_mutated(Mutation::KeyUndistributed)),
            // Without a current key nothing can be signed, so waiting for caches would only prolong the outage.
            until: credential.current.and(until),
            note: if has_verifiers { NoteCode::VerifiersHaveKey } else { NoteCode::NoVerifierRequired },
        }
    }

    /// Whether signers have no key since a revocation, and a verifier has yet to acknowledge the next one.
    fn do_verifiers_delay_replacement(&self, rotation: &Rotation, credential: &Credential) -> bool {
        if !self.keeps_evidence() {
            return false;
        }
        let is_replacement = rotation.order == RotationOrder::RevokeFirst && credential.current.is_none();
        is_replacement && self.awaited_consumers(rotation).next().is_some()
    }

    /// Also records when the signers have switched, which is when the token lifetime starts.
    fn signer_wait(&self, rotation: &mut Rotation, credential: &Credential) -> PhaseWait {
        let (name, policy) = (&credential.name, credential.key_ring_policy());
        self.discard_outdated_reports(rotation);
        let has_switched = self.awaited_consumers(rotation).next().is_none()
            && self.unknown_replica_deadline(rotation).is_none()
            && self.awaited_certificates(rotation).next().is_none()
            && rotation.job_wait_until.is_none()
            && rotation.to.is_some_and(|to| !self.is_held(name, to));
        let is_acknowledged = has_switched && !self.awaits_reencryption(rotation);
        let is_signer = |consumer: &Consumer| consumer.required && consumer.key_role(name).signs();
        let is_switch_reported = policy.encrypts_data
            || self.subscribers_of(name).any(is_signer)
            || self.index.certificates_of(name).next().is_some();
        // A signer that has acknowledged may have read the old ring again, before a store was repaired.
        let overlap = if is_switch_reported && rotation.readers.store_repairs == 0 {
            Span(0)
        } else {
            rotation.policy.overlap_max
        };
        let lifetime =
            if is_mutated(Mutation::TokenLifetimeSkipped) { Span(0) } else { policy.token_lifetime };
        let ring = rotation.ring.get_or_insert_default();
        ring.switched_at = has_switched.then(|| ring.switched_at.unwrap_or(self.now()));
        let tokens_expire =
            ring.switched_at.map(|at| at.max(ring.drain_started.plus(overlap)).plus(lifetime));
        let until = tokens_expire.map(|at| at.max(ring.drain_started.plus(rotation.overlap_min)));
        let note = match (policy.encrypts_data, is_switch_reported) {
            (true, _) => NoteCode::DataReencrypted,
            (false, true) => NoteCode::SignersSwitched,
            (false, false) => NoteCode::NoSignerRequired,
        };
        PhaseWait { is_acknowledged, until, note }
    }

    fn drop_wait(&self, rotation: &Rotation, credential: &Credential) -> PhaseWait {
        let dropped_at = self.retiring_versions(rotation).filter_map(|version| version.revoked).max();
        PhaseWait {
            is_acknowledged: self.awaited_consumers(rotation).next().is_none(),
            until: dropped_at.map(|at| credential.jwks_refreshed_at(at)),
            note: NoteCode::VerifiersDroppedKey,
        }
    }

    fn finish_ring_wait(&mut self, mut rotation: Rotation, code: NoteCode) {
        let (before, id, stage) = (self.content_digest(), rotation.id, rotation.stage);
        // A repeated retirement passes through this wait again, and the history already has the entry.
        if rotation.failed_retirements == 0 {
            let note = self.add_unknown_replicas(&rotation, code.into());
            self.add_history_entry(&mut rotation, note);
        }
        if stage == RotationStage::ProveRefused {
            rotation.ring.get_or_insert_default().is_dropped = true;
            return self.write_rotation(rotation);
        }
        let Ok((next, completed)) =
            transition(stage, RotationEvent::Drained, rotation.order, rotation.completed_stages)
        else {
            return;
        };
        rotation.completed_stages = completed;
        self.enter_rotation_stage(rotation, next);
        let action = if stage == RotationStage::Drain { "rotation.drain" } else { "rotation.distribute" };
        self.audit_system_change(before, action, format!("rotation/{id}"), code.frozen_sentence().to_owned());
    }
}
