//! Retirements that are pending because a place is unreachable or a test is provisional.
//!
//! - The rotation continues, and hands these versions to a follow-up rotation, which alone waits for them. A credential
//!   has at most one follow-up rotation, and later versions are added to it.
//! - If only provisional tests remain, a new follow-up rotation starts at the proof, because retiring again would close
//!   the sessions that the same user has opened with its next password.
//! - Both rotations change the same accounts, so each waits while the other has an attempt with side effects in flight.
//!   From feature level 5 on, the follow-up rotation also waits if it would disable a user that the other one needs.
//! - Pending retirements are abandoned when the credential is no longer managed.

use crate::{
    State,
    name::{CredentialName, RotationId},
    note::note,
    process::{
        JobProcess as _,
        attempt::{Job, StepProgress},
        rotation::{CompletedStages, Rotation, RotationEvent, RotationOrder, RotationStage},
    },
    resource::credential::{Strategy, Version},
    time::Span,
};

impl State {
    /// The version that a rotation replaces, if still usable. A revoked version never counts, even with a pending
    /// retirement.
    #[must_use]
    pub fn version_in_use(&self, rotation: &Rotation) -> Option<u32> {
        let number = rotation.from?;
        let version = self.versions().get(&(rotation.credential.clone(), number))?;
        (version.state.is_live() && !self.replaces_lost_value(rotation)).then_some(number)
    }

    /// How a rotation goes on after its proof. Only the follow-up rotation waits for the pending retirements.
    pub(super) fn event_after_proof(&self, rotation: &Rotation) -> RotationEvent {
        if !self.is_follow_up_rotation(rotation)
            || self.versions_pending_retirement(rotation).next().is_none()
        {
            RotationEvent::Done
        } else if self.has_unreachable_places(rotation) {
            RotationEvent::PlaceUnreachable
        } else {
            RotationEvent::Unfinished
        }
    }

    /// Hands the versions that are not yet proven refused at every place to a follow-up rotation.
    pub(in crate::process) fn schedule_pending_retirements(&mut self, rotation: &Rotation) {
        let numbers: Vec<u32> =
            self.versions_pending_retirement(rotation).map(|version| version.number).collect();
        self.hand_to_follow_up(rotation, numbers);
    }

    pub(super) fn hand_to_follow_up(&mut self, rotation: &Rotation, numbers: Vec<u32>) {
        if numbers.is_empty() {
            return;
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return };
        if let Some(existing) = credential.owed.and_then(|id| self.rotations().get(&id)).cloned() {
            return self.extend_follow_up(existing, numbers);
        }
        self.counters.rotations += 1;
        let id = RotationId(self.counters.rotations);
        let mut follow_up = Rotation {
            id,
            order: RotationOrder::RevokeOnly,
            from: None,
            to: None,
            retiring: numbers,
            stage: RotationStage::Retire,
            completed_stages: CompletedStages::none(rotation.ring.is_some()),
            progress: StepProgress::default(),
            failed_retirements: 0,
            published_revision: None,
            drain_until: None,
            started: self.now(),
            history: Vec::new(),
            overlap_min: Span(0),
            held_until: None,
            used_by: String::new(),
            inherited: Vec::new(),
            last_used: None,
            reverting: None,
            is_closing_gate_connections: false,
            ring: rotation.ring.is_some().then(Box::default),
            switch: None,
            foreign_keys: Vec::new(),
            delivery_check: super::DeliveryCheck::NotStarted,
            watch: super::OverlapWatch::default(),
            readers: super::ReaderGuard::default(),
            has_unseen_clients: false,
            publishes_to: Vec::new(),
            is_rollback_forced: false,
            is_replacement_due: false,
            is_started_by_restore: false,
            ..rotation.clone()
        };
        let provisional = self.versions_pending_retirement(rotation).flat_map(Version::provisional_places);
        let pause = provisional.filter_map(|place| place.test.repeat_after).min();
        let (pause, note) = if let Some(pause) = pause
            && !self.has_unreachable_places(rotation)
        {
            follow_up.skip_to_proof();
            (pause, note!(RepeatsTests, rotation.id))
        } else {
            (super::outcomes::retire_backoff(1), note!(FinishesRetirement, rotation.id))
        };
        follow_up.progress.retry = follow_up.progress.retry.reset_with_delay(self.now(), pause);
        self.add_history_entry(&mut follow_up, note);
        self.set_follow_up_rotation(&rotation.credential, id);
        self.write_rotation(follow_up);
    }

    fn extend_follow_up(&mut self, mut follow_up: Rotation, mut numbers: Vec<u32>) {
        numbers.retain(|number| !follow_up.retiring.contains(number));
        if !numbers.is_empty() {
            self.prepare_to_extend_follow_up(&mut follow_up);
        }
        follow_up.retiring.extend(numbers);
        self.write_rotation(follow_up);
    }

    fn prepare_to_extend_follow_up(&self, follow_up: &mut Rotation) {
        if !self.keeps_evidence() {
            return;
        }
        // The result of a proof that is in flight would say nothing about the added versions.
        follow_up.progress.cancel_attempt();
        // Drop the versions that are destroyed and expired, because none can be pruned while an open rotation lists it.
        let name = &follow_up.credential;
        follow_up.retiring.retain(|number| {
            let version = self.versions().get(&(name.clone(), *number));
            !(version.is_some_and(Version::is_destroyed) && self.has_expired(name, *number))
        });
    }

    /// Stops retrying, because the credential is no longer managed.
    pub(crate) fn abandon_pending_retirements(&mut self, credential: &CredentialName) {
        let follow_up_id = self.credentials().get(credential).and_then(|row| row.owed);
        let Some(mut rotation) = follow_up_id.and_then(|id| self.rotations().get(&id)).cloned() else {
            return;
        };
        rotation.progress.cancel_attempt();
        self.add_history_entry(&mut rotation, note!(ReleasedUnproven));
        self.enter_rotation_stage(rotation, RotationStage::Aborted);
    }

    /// Whether the other rotation of the same credential has an attempt with side effects in flight, or needs a user
    /// that this one would disable.
    pub(in crate::process) fn is_blocked_by_other_rotation(&self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let credential =
            self.rotations().get(&id).and_then(|rotation| self.credentials().get(&rotation.credential));
        let others =
            credential.into_iter().flat_map(|credential| [credential.rotation, credential.owed]).flatten();
        let mut others = others.filter(|other| *other != id).filter_map(|other| self.rotations().get(&other));
        others.any(|other| {
            other.progress().attempt.as_ref().is_some_and(|attempt| attempt.step.has_side_effects())
        }) || self.rotations().get(&id).is_some_and(|rotation| self.would_disable_reused_user(rotation))
    }

    /// Whether the follow-up rotation would disable a user that the open rotation needs for its old version or its
    /// installed candidate. Retirement spares only the user of the current version, so from feature level 5 on it waits.
    fn would_disable_reused_user(&self, follow_up: &Rotation) -> bool {
        if !self.keeps_evidence() {
            return false;
        }
        let Some(credential) = self.credentials().get(&follow_up.credential) else { return false };
        if credential.owed != Some(follow_up.id)
            || matches!(credential.strategy, Strategy::Overlapping { .. })
        {
            return false;
        }
        let Some(open) = credential.rotation.and_then(|id| self.rotations().get(&id)) else { return false };
        let version = |number: u32| self.versions().get(&(credential.name.clone(), number));
        let current_user = credential.current.and_then(version).map(|current| &current.principal);
        let installed = if open.completed_stages.contains(RotationStage::Install) { open.to } else { None };
        let mut needed = installed.into_iter().chain(open.from).filter_map(version);
        needed.any(|needed| {
            needed.state.is_live()
                && current_user != Some(&needed.principal)
                && follow_up
                    .retiring
                    .iter()
                    .filter_map(|old| version(*old))
                    .any(|old| old.principal == needed.principal)
        })
    }

    fn is_follow_up_rotation(&self, rotation: &Rotation) -> bool {
        self.credentials()
            .get(&rotation.credential)
            .is_some_and(|credential| credential.owed == Some(rotation.id))
    }

    fn has_unreachable_places(&self, rotation: &Rotation) -> bool {
        self.versions_pending_retirement(rotation).flat_map(Version::unreachable_places).next().is_some()
    }

    fn versions_pending_retirement(&self, rotation: &Rotation) -> impl Iterator<Item = &Version> {
        let version = |number: &u32| self.versions().get(&(rotation.credential.clone(), *number));
        rotation.retiring.iter().filter_map(version).filter(|version| version.needs_cleanup())
    }
}

impl Rotation {
    /// Whether an attempt to end the old versions has failed.
    pub(crate) fn is_retirement_failing(&self) -> bool {
        matches!(self.stage, RotationStage::Retire | RotationStage::Sever | RotationStage::ProveRefused)
            && (self.progress.retry.last_failure.is_some() || self.failed_retirements > 0)
    }

    /// Retiring again would close the sessions that the same user has opened with its next password.
    fn skip_to_proof(&mut self) {
        self.stage = RotationStage::ProveRefused;
        self.completed_stages = self.completed_stages.with(RotationStage::Retire).with(RotationStage::Sever);
        if let Some(ring) = &mut self.ring {
            ring.is_dropped = true;
        }
    }
}
