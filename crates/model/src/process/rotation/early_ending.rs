//! Ends a revoked value while an earlier attempt with an unknown outcome may still take effect. From feature level 6 on.
//!
//! That attempt could bring the value back, or end its replacement. So the value is ended at once, and again after the
//! attempt's deadline. Only then is it tested and replaced.

use super::{Rotation, RotationStage};
use crate::{
    State,
    level::Level,
    name::{NodeId, RotationId},
    note::note,
    process::{Job, JobProcess as _},
};

impl State {
    /// Lets the rotation's ending begin now, if it waits only for the deadline of an attempt with an unknown outcome.
    pub(in crate::process) fn end_without_waiting(&mut self, id: RotationId) {
        let Some(mut rotation) = self.rotation_that_may_end_early(id) else { return };
        let retry = &mut rotation.progress.retry;
        // A cancelled attempt that is still running is awaited, because it normally finishes within a moment.
        if retry.cancelled_fence.is_none() && retry.not_before > self.now() {
            rotation.retire_again_at = rotation.retire_again_at.max(Some(retry.not_before));
            retry.not_before = self.now();
            self.write_rotation(rotation);
        }
    }

    /// Lets the rotation's ending begin now, although its cancelled attempt has reported no outcome.
    pub(super) fn stop_awaiting_cancelled_attempt(&mut self, id: RotationId) {
        let Some(mut rotation) = self.rotation_that_may_end_early(id) else { return };
        let retry = &mut rotation.progress.retry;
        if retry.cancelled_fence.take().is_some() {
            retry.settled_by = retry.settled_by.max(retry.not_before);
            self.write_rotation(rotation);
            self.end_without_waiting(id);
        }
    }

    /// Lets other nodes repeat the endings that a node had begun before it became unreachable.
    pub(crate) fn take_over_endings(&mut self, node: NodeId) {
        // The node of a cancelled attempt is not recorded, so any of them may have been running on this one.
        let waiting: Vec<Job> = self.waiting_endings.iter().map(|(.., job)| *job).collect();
        for job in waiting {
            if let Job::Rotation(id) = job {
                self.stop_awaiting_cancelled_attempt(id);
            }
        }
        for (job, attempt) in self.attempts_of(node) {
            if let Job::Rotation(id) = job
                && let Some(mut rotation) = self.rotation_that_may_end_early(id)
            {
                rotation.retire_again_at = rotation.retire_again_at.max(Some(attempt.deadline));
                self.write_rotation(rotation);
                self.give_up_attempt(job, note!(NodeUnreachable, node));
            }
        }
    }

    /// Returns the stage to enter: `retire` if an early ending has to be repeated before its proof, and otherwise `next`.
    pub(super) fn repeat_early_ending(&self, rotation: &mut Rotation, next: RotationStage) -> RotationStage {
        if next != RotationStage::ProveRefused {
            return next;
        }
        let Some(at) = rotation.retire_again_at.take() else { return next };
        let note = note!(EndingRepeated, at);
        self.add_history_entry(rotation, note);
        rotation.completed_stages =
            rotation.completed_stages.without(RotationStage::Retire).without(RotationStage::Sever);
        rotation.progress.retry.not_before = at;
        RotationStage::Retire
    }

    fn rotation_that_may_end_early(&self, id: RotationId) -> Option<Rotation> {
        if self.level() < Level::SIXTH {
            return None;
        }
        let rotation = self.rotations().get(&id)?;
        let is_ending = rotation.ending_since().is_some() && rotation.ring.is_none();
        is_ending.then(|| rotation.clone())
    }
}
