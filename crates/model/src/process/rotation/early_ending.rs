//! Ends a revoked value or a temporary login while an earlier attempt with an unknown outcome may still take effect. From
//! feature level 6 on.
//!
//! That attempt could bring the value back, or end its replacement. So the value is ended at once, and again after the
//! attempt's deadline. Only then is it tested and replaced. The attempt may be one of the ending itself, or belong to a
//! rotation that has already finished. A routine rotation waits for such an attempt before it begins.

use super::{Rotation, RotationCause, RotationOrder, RotationStage};
use crate::{
    State,
    level::Level,
    name::{CredentialName, NodeId},
    note::{NoteCode, note},
    process::{
        Job,
        attempt::{Attempt, Step, StepOutcome},
    },
    resource::credential::Strategy,
    time::{Span, Time},
};

/// The longest pause before an ending whose outcome is unknown is tried again.
const MAX_ENDING_BACKOFF: Span = Span::seconds(15);

impl State {
    /// Whether the job's ending waits for the outcome of this cancelled attempt, and could begin without it.
    #[must_use]
    pub fn is_ending_delayed_by(&self, job: Job, fence: u64) -> bool {
        self.may_end_early(job)
            && self.job_process(job).is_some_and(|it| it.progress().retry.cancelled_fence == Some(fence))
    }

    /// Lets the ending begin as early as possible, after it has cancelled the attempt that was in flight.
    pub(in crate::process) fn end_after_cancelling(&mut self, job: Job, cancelled: Option<NodeId>) {
        let node = cancelled.and_then(|id| self.nodes().get(&id));
        if node.is_some_and(|node| node.silent_since.is_some()) {
            self.stop_awaiting_cancelled_attempt(job);
        }
        self.end_without_waiting(job);
    }

    /// Lets the ending begin now, if it waits only for the deadline of an attempt with an unknown outcome.
    pub(in crate::process) fn end_without_waiting(&mut self, job: Job) {
        let Some(retry) = self.job_process(job).map(|it| &it.progress().retry) else { return };
        let (now, not_before) = (self.now(), retry.not_before);
        // A cancelled attempt that is still running is awaited, because it normally finishes within a moment. If it does
        // not, its node abandons it.
        if self.may_end_early(job) && retry.cancelled_fence.is_none() && not_before > now {
            self.retire_again_at(job, not_before);
            self.update_progress(job, |progress| progress.retry.not_before = now);
        }
    }

    /// Lets the ending begin now, although the outcome of its cancelled attempt is unknown. Returns whether it was waiting.
    pub(in crate::process) fn stop_awaiting_cancelled_attempt(&mut self, job: Job) -> bool {
        let is_waiting = self.may_end_early(job)
            && self.job_process(job).is_some_and(|it| it.progress().retry.cancelled_fence.is_some());
        if is_waiting {
            self.update_progress(job, |progress| {
                let retry = &mut progress.retry;
                retry.cancelled_fence = None;
                retry.settled_by = retry.settled_by.max(retry.not_before);
            });
            self.end_without_waiting(job);
        }
        is_waiting
    }

    /// Lets other nodes repeat the endings that a node had begun before it became unreachable.
    pub(crate) fn take_over_endings(&mut self, node: NodeId) {
        // The node of a cancelled attempt is not recorded, so any of them may have been running on this one.
        let open: Vec<Job> = self.open_jobs().collect();
        for job in open {
            self.stop_awaiting_cancelled_attempt(job);
        }
        for (job, Attempt { deadline, .. }) in self.attempts_of(node) {
            if !self.may_end_early(job) {
                continue;
            }
            // A temporary login has no replacement that the late attempt could end.
            if matches!(job, Job::Rotation(_)) {
                self.retire_again_at(job, deadline);
            }
            self.give_up_attempt(job, note!(NodeUnreachable, node));
        }
    }

    /// Has an ending repeated after the deadline of `attempt`, if that may still take effect. Must be called after
    /// `outcome` has changed the retry state.
    pub(super) fn await_lost_ending(
        &self,
        rotation: &mut Rotation,
        attempt: Option<&Attempt>,
        outcome: &StepOutcome,
    ) {
        let Some(attempt) = attempt.filter(|it| matches!(it.step, Step::Retire | Step::Rollback)) else {
            return;
        };
        if self.level() < Level::SIXTH || !matches!(outcome, StepOutcome::Unknown { .. }) {
            return;
        }
        if self.may_end_early(Job::Rotation(rotation.id)) && attempt.deadline > self.now() {
            rotation.retire_again_at = rotation.retire_again_at.max(Some(attempt.deadline));
        }
        let retry = &mut rotation.progress.retry;
        retry.not_before = retry.not_before.min(self.now().plus(MAX_ENDING_BACKOFF));
    }

    /// Makes a new rotation allow for the changes of earlier ones whose requests may still arrive.
    pub(super) fn await_late_requests(&self, rotation: &mut Rotation) {
        if self.level() < Level::SIXTH || rotation.ring.is_some() {
            return;
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return };
        let is_routine =
            matches!(rotation.cause, RotationCause::Due { .. } | RotationCause::Triggered { .. })
                && !self.is_renewal_due(&credential.name)
                && credential.current.is_some()
                && !self.is_current_refused(credential);
        // A late write would replace the new value in a store. That cannot change the target, so `settled_by` stays as it
        // is, and a revocation that interrupts this rotation does not wait.
        if is_routine
            && let Some(deadline) =
                self.late_request_deadline(&credential.name, Rotation::had_failed_store_write)
        {
            rotation.progress.retry.not_before = deadline;
        }
        let Some(deadline) = self.late_request_deadline(&credential.name, Rotation::had_unknown_change)
        else {
            return;
        };
        // A request about an issued key or certificate cannot touch another one, and waiting could let that one expire.
        let is_certificate =
            self.targets().get(&credential.target).is_some_and(|it| it.profile().is_certificate);
        let has_key_ids = matches!(&credential.strategy, Strategy::Overlapping { username }
            if self.versions_of(&rotation.credential).any(|version| version.principal != *username));
        if is_certificate || has_key_ids {
            return;
        }
        let ends_first = rotation.order != RotationOrder::OverlapFirst;
        // A takeover ends and reuses the old user, while the request was usually for the current one. That small risk must
        // not delay the replacement of a value that is exposed, refused or about to expire.
        let is_urgent_takeover =
            ends_first && !is_routine && matches!(credential.strategy, Strategy::AlternatingUsers { .. });
        if ends_first && rotation.cause == RotationCause::Revoked {
            rotation.retire_again_at = Some(deadline);
        } else if !is_urgent_takeover {
            rotation.progress.retry.not_before = rotation.progress.retry.not_before.max(deadline);
        }
        rotation.progress.retry.settled_by = deadline;
    }

    /// Until when a request may still arrive from a finished rotation for which `has_sent_request` holds.
    fn late_request_deadline(
        &self,
        credential: &CredentialName,
        has_sent_request: fn(&Rotation) -> bool,
    ) -> Option<Time> {
        let ended = self.index.ended_rotations_of(credential).filter_map(|id| self.rotations().get(&id));
        ended
            .filter(|earlier| earlier.progress.retry.settled_by > self.now() && has_sent_request(earlier))
            .map(|earlier| earlier.progress.retry.settled_by)
            .max()
    }

    /// Returns the stage to enter: `retire` if an early ending is done and has to be repeated, and otherwise `next`.
    pub(super) fn repeat_early_ending(&self, rotation: &mut Rotation, next: RotationStage) -> RotationStage {
        // A key ring replaces its key before the proof.
        let is_ended = if rotation.ring.is_some() {
            rotation.completed_stages.contains(RotationStage::Retire)
        } else {
            next == RotationStage::ProveRefused
        };
        if !is_ended {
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

    fn retire_again_at(&mut self, job: Job, at: Time) {
        match job {
            Job::Rotation(id) => {
                let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
                rotation.retire_again_at = rotation.retire_again_at.max(Some(at));
                self.write_rotation(rotation);
            }
            Job::Grant(id) => {
                let Some(mut grant) = self.grants().get(&id).cloned() else { return };
                grant.retire_again_at = grant.retire_again_at.max(Some(at));
                self.write_grant(grant);
            }
        }
    }

    /// Whether the job's step is an ending that is repeated after an attempt with an unknown outcome.
    #[must_use]
    pub fn may_end_early(&self, job: Job) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        match job {
            Job::Rotation(_) => self.is_ending(job),
            Job::Grant(_) => matches!(self.step_of(job), Some(Step::Retire | Step::Sever)),
        }
    }
}

impl Rotation {
    /// Whether an attempt to write the stores has not succeeded. A timeout at a store is reported as a failure.
    fn had_failed_store_write(&self) -> bool {
        !self.publishes_to.is_empty()
            && self.history.iter().any(|entry| entry.is_store_write() && !entry.note.has_code(NoteCode::Done))
    }

    /// Whether an attempt to change a login has had an unknown outcome.
    fn had_unknown_change(&self) -> bool {
        use RotationStage::{Install, Retire, Rollback};
        self.history.iter().any(|entry| {
            matches!(entry.stage, Install | Retire | Rollback)
                && entry.note.has_code(NoteCode::OutcomeUnknown)
        })
    }
}
