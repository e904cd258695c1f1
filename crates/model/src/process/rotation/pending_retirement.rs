//! Pending retirements at unreachable places. The rotation continues, and a second rotation retries those places
//! until they respond. Only one of the two runs at a time, because both change the same accounts.

use crate::{
    State,
    name::{CredentialName, RotationId},
    process::{
        JobProcess as _,
        attempt::{Job, StepProgress},
        rotation::{CompletedStages, Rotation, RotationOrder, RotationStage},
    },
    resource::credential::Version,
    time::Span,
};

impl State {
    /// The version that a rotation replaces, if still usable. A revoked version never counts, even with a pending
    /// retirement.
    #[must_use]
    pub fn version_in_use(&self, rotation: &Rotation) -> Option<u32> {
        let number = rotation.from?;
        let version = self.versions.get(&(rotation.credential.clone(), number))?;
        version.state.is_live().then_some(number)
    }

    /// Whether this is the follow-up rotation for pending retirements, and some places are still unreachable.
    pub(in crate::process) fn must_retry_retirement(&self, rotation: &Rotation) -> bool {
        self.is_follow_up_rotation(rotation) && self.versions_pending_retirement(rotation).next().is_some()
    }

    /// Hands the versions that could not be retired at every place to a follow-up rotation.
    pub(in crate::process) fn schedule_pending_retirements(&mut self, rotation: &Rotation) {
        let numbers: Vec<u32> = self.versions_pending_retirement(rotation).collect();
        let Some(credential) = self.credentials.get(&rotation.credential).filter(|_| !numbers.is_empty())
        else {
            return;
        };
        if let Some(mut existing) = credential.owed.and_then(|id| self.rotations.get(&id)).cloned() {
            let additional = numbers.into_iter().filter(|number| !existing.retiring.contains(number));
            existing.retiring.extend(additional.collect::<Vec<_>>());
            return self.write_rotation(existing);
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
            ring: rotation.ring.as_ref().map(|_| Box::default()),
            ..rotation.clone()
        };
        follow_up.progress.retry =
            follow_up.progress.retry.reset_with_delay(self.now(), super::outcomes::retire_backoff(1));
        self.add_history_entry(&mut follow_up, format!("what {} could not end everywhere", rotation.id));
        self.credentials.update(&rotation.credential, |row| row.owed = Some(id));
        self.write_rotation(follow_up);
    }

    /// Stops retrying, because the credential is no longer managed.
    pub(crate) fn abandon_pending_retirements(&mut self, credential: &CredentialName) {
        let follow_up_id = self.credentials.get(credential).and_then(|row| row.owed);
        let Some(mut rotation) = follow_up_id.and_then(|id| self.rotations.get(&id)).cloned() else { return };
        rotation.progress.cancel_attempt();
        self.add_history_entry(
            &mut rotation,
            "the credential is released: its end was never seen there".to_owned(),
        );
        self.enter_rotation_stage(rotation, RotationStage::Aborted);
    }

    /// Whether the other rotation of the same credential has an attempt with side effects in flight.
    pub(in crate::process) fn is_blocked_by_other_rotation(&self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let credential =
            self.rotations.get(&id).and_then(|rotation| self.credentials.get(&rotation.credential));
        let others =
            credential.into_iter().flat_map(|credential| [credential.rotation, credential.owed]).flatten();
        let mut others = others.filter(|other| *other != id).filter_map(|other| self.rotations.get(&other));
        others.any(|other| {
            other.progress().attempt.as_ref().is_some_and(|attempt| attempt.step.has_side_effects())
        })
    }

    fn is_follow_up_rotation(&self, rotation: &Rotation) -> bool {
        self.credentials
            .get(&rotation.credential)
            .is_some_and(|credential| credential.owed == Some(rotation.id))
    }

    fn versions_pending_retirement(&self, rotation: &Rotation) -> impl Iterator<Item = u32> {
        let version = |number: &u32| self.versions.get(&(rotation.credential.clone(), *number));
        rotation
            .retiring
            .iter()
            .filter_map(version)
            .filter(|version| version.needs_cleanup())
            .map(|version: &Version| version.number)
    }
}
