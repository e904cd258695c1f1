//! What a revocation does to a rotation that is already running.
//!
//! - The attempt in flight is cancelled. A cancelled install may have reached the target, so it counts as uncertain.
//! - Retirement starts over and covers only revoked versions. One that was due for normal retirement is left for later.
//! - A revoked candidate is dropped, together with the stages that it had completed. Any other candidate is kept, but
//!   after a rollback it is withdrawn until it is published again, because the target may no longer have it.
//! - A rotation that an abort has reverted still ends as aborted, unless the version that it restored is revoked.

use super::{Rotation, RotationEvent, RotationOrder, RotationStage, TargetChange, transition};
use crate::{
    State,
    name::RotationId,
    note::note,
    process::attempt::{Job, Step},
    resource::credential::VersionState,
};

impl State {
    /// Reorders the running rotation: it retires the revoked versions first, and then continues.
    pub(crate) fn reorder_for_revocation(&mut self, id: RotationId, order: RotationOrder, numbers: Vec<u32>) {
        let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
        let cancelled = rotation.progress.attempt.take();
        let node = cancelled.as_ref().map(|attempt| attempt.node);
        let mut completed_stages = rotation.completed_stages;
        if cancelled.as_ref().is_some_and(|attempt| attempt.step == Step::Install) {
            completed_stages = completed_stages.with(RotationStage::Uncertain);
        }
        rotation.target_change = TargetChange::Possible;
        // An aborted rotation still ends as aborted only if the version that it restored is not revoked.
        let stays_reverted = rotation.is_reverted() && rotation.to.is_some_and(|to| !numbers.contains(&to));
        if !stays_reverted && rotation.reverting.take().is_some() {
            rotation.from = self.version_in_use(&rotation);
        }
        if rotation.to.is_some_and(|to| numbers.contains(&to)) {
            // If the candidate is on hold, that has already interrupted the rollout.
            if self.hold_on_new_version(&rotation).is_none() {
                self.interrupt_rollout_below_level_6(&rotation);
            }
            rotation.to = None;
            rotation.published_revision = None;
            for stage in [
                RotationStage::Prepare,
                RotationStage::Install,
                RotationStage::Uncertain,
                RotationStage::Distribute,
                RotationStage::Verify,
                RotationStage::Publish,
            ] {
                completed_stages = completed_stages.without(stage);
            }
        }
        for stage in [RotationStage::Retire, RotationStage::Sever, RotationStage::ProveRefused] {
            completed_stages = completed_stages.without(stage);
        }
        if completed_stages.contains(RotationStage::Rollback) {
            self.withdraw_candidate(&rotation);
        }
        if !stays_reverted {
            rotation.from = rotation.from.filter(|from| !numbers.contains(from));
        }
        // A version that was due for normal retirement, but is not revoked, is left alone for now.
        let is_revoked = |number: &u32| {
            let key = (rotation.credential.clone(), *number);
            self.versions().get(&key).is_some_and(|version| version.state == VersionState::Revoked)
        };
        let others = numbers.iter().filter(|number| !rotation.retiring.contains(number));
        let retiring: Vec<u32> = rotation.retiring.iter().chain(others).copied().filter(is_revoked).collect();
        rotation.retiring = retiring;
        rotation.order = order;
        let Ok((stage, completed_stages)) =
            transition(rotation.stage, RotationEvent::Reordered, order, completed_stages)
        else {
            return;
        };
        self.add_history_entry(&mut rotation, note!(Reversed));
        // The revocation need not wait for a late request to a store, because that cannot make the target accept a value.
        if let Some(settled_by) = rotation.readers.target_settled_by.take() {
            rotation.progress.retry.settled_by = settled_by;
        }
        rotation.progress.retry = rotation.progress.retry.after_cancelling(cancelled);
        rotation.failed_retirements = 0;
        rotation.drain_until = None;
        rotation.completed_stages = completed_stages;
        self.enter_rotation_stage(rotation, stage);
        self.end_after_cancelling(Job::Rotation(id), node);
    }

    /// A rollback may have removed the candidate at the target, so withdraw it until it is published again.
    fn withdraw_candidate(&mut self, rotation: &Rotation) {
        let Some(to) = rotation.to else { return };
        self.withdraw_current_version(&rotation.credential, to);
        self.update_versions(rotation, Some(to), |version| {
            if version.state == VersionState::Active {
                version.state = VersionState::Tainted;
            }
        });
    }
}
