//! Rotations that have not changed their target yet. Such a rotation can be aborted without contacting the target, and
//! a scheduled one still waits for its window and for freezes.

use serde::{Deserialize, Serialize};

use crate::{
    State, hooks,
    level::Level,
    name::{CredentialName, RotationId},
    note::note,
    process::{
        attempt::{Job, Step, StepOutcome},
        rotation::{Rotation, RotationCause, RotationStage},
    },
    time::Span,
};

/// A deferred rotation is checked at least this often, even if its window never opens.
const RECHECK_AFTER: Span = Span::days(30);

/// How long after a request with an unknown outcome a new key at the target may be taken for its result.
const LOST_KEY_WINDOW: Span = Span::hours(1);

/// Whether a rotation has changed its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetChange {
    /// The target was or may have been changed. Rotations that began below feature level 4 are always in this state.
    #[default]
    Possible,
    /// Every attempt so far is known to have failed.
    NotYet,
    /// The attempt with this fencing number is the first that may have changed the target.
    Attempting(u64),
}

impl TargetChange {
    fn after_attempt(self, fence: u64, outcome: &StepOutcome) -> Self {
        match (self == Self::Attempting(fence), matches!(outcome, StepOutcome::Failed { .. })) {
            (true, true) => Self::NotYet,
            (true, false) => Self::Possible,
            (false, _) => self,
        }
    }
}

impl State {
    /// Whether the target may recently have issued a key that the rotation never received. An install with an unknown
    /// outcome leads to the stage `uncertain`, unless an abort has cancelled it.
    #[must_use]
    pub fn may_have_lost_key(&self, rotation: &Rotation) -> bool {
        let is_aborted =
            rotation.stage == RotationStage::Rollback && rotation.target_change != TargetChange::NotYet;
        let mut recent =
            rotation.history.iter().filter(|entry| self.now().since(entry.at) <= LOST_KEY_WINDOW);
        recent.any(|entry| {
            entry.stage == RotationStage::Uncertain || (is_aborted && entry.stage == RotationStage::Install)
        })
    }

    /// Manual targets are not tracked, because a person may change one at any time without notifying Revolve.
    pub(super) fn initial_target_change(&self, credential: &CredentialName) -> TargetChange {
        if self.level() < Level::FOURTH {
            return TargetChange::Possible;
        }
        let target =
            self.credentials().get(credential).and_then(|credential| self.targets().get(&credential.target));
        let is_tracked = target.is_some_and(|target| !target.is_manual());
        if is_tracked { TargetChange::NotYet } else { TargetChange::Possible }
    }

    pub(in crate::process) fn record_attempt_begun(&mut self, job: Job, step: Step, fence: u64) {
        if matches!(step, Step::Install | Step::Retire) {
            self.update_target_change(job, |change| match change {
                TargetChange::NotYet => TargetChange::Attempting(fence),
                TargetChange::Possible | TargetChange::Attempting(_) => TargetChange::Possible,
            });
        }
    }

    /// Returns whether the state changed.
    pub(in crate::process) fn record_attempt_ended(
        &mut self,
        job: Job,
        fence: u64,
        outcome: &StepOutcome,
    ) -> bool {
        self.update_target_change(job, |change| change.after_attempt(fence, outcome))
    }

    fn update_target_change(&mut self, job: Job, next: impl FnOnce(TargetChange) -> TargetChange) -> bool {
        let Job::Rotation(id) = job else { return false };
        let Some(before) = self.rotations().get(&id).map(|rotation| rotation.target_change) else {
            return false;
        };
        let after = next(before);
        if after != before {
            self.rotation.rotations.update(&id, |rotation| rotation.target_change = after);
        }
        after != before
    }

    /// Defers a scheduled rotation that has changed nothing while its window is closed or a freeze is active. Returns
    /// whether it did.
    pub(in crate::process) fn defer_if_untouched(&mut self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let Some(rotation) = self.rotations().get(&id).filter(|rotation| self.respects_window(rotation))
        else {
            return false;
        };
        let Some((opens_at, reason)) = self.rotation_blocked_until(&rotation.credential) else {
            return false;
        };
        let (mut rotation, until) = (rotation.clone(), opens_at.min(self.now().plus(RECHECK_AFTER)));
        let note = note!(Deferred, until, reason.as_note(), id);
        self.add_history_entry(&mut rotation, note);
        rotation.deferred_until = Some(until);
        rotation.progress.retry = rotation.progress.retry.reset();
        self.write_rotation(rotation);
        true
    }

    fn respects_window(&self, rotation: &Rotation) -> bool {
        let is_exposed = || {
            self.credentials()
                .get(&rotation.credential)
                .is_some_and(|credential| hooks::is_exposed(self, credential))
        };
        rotation.target_change == TargetChange::NotYet
            && matches!(rotation.cause, RotationCause::Due { .. })
            && matches!(
                rotation.stage,
                RotationStage::Prepare | RotationStage::Install | RotationStage::Retire
            )
            && !is_exposed()
    }

    /// Runs a deferred rotation now, for an operator. Like a triggered rotation, it then ignores windows and freezes.
    pub(super) fn override_deferral(&mut self, mut rotation: Rotation) {
        if let RotationCause::Due { schedule, .. } = &rotation.cause {
            rotation.cause = RotationCause::Triggered { schedule: schedule.clone() };
        }
        rotation.deferred_until = None;
        self.add_history_entry(&mut rotation, note!(DeferralOverridden));
        self.write_rotation(rotation);
    }

    /// Lets a deferred rotation try its next step, which is deferred again if the reason still applies.
    pub(crate) fn resume_deferred_rotation(&mut self, id: RotationId) {
        if let Some(rotation) = self.rotations().get(&id).filter(|rotation| rotation.deferred_until.is_some())
        {
            self.write_rotation(Rotation { deferred_until: None, ..rotation.clone() });
        }
    }
}
