//! A store, or the Secret of a Kubernetes binding, hands out only one version, and its readers cannot fall back to another.
//! So if the target refuses the new version while the old one still works, such a rotation rolls back, which writes the old
//! version there again. This applies from feature level 6 on.
//!
//! - The new version is tested regularly during the overlap, because nobody else would report its refusal.
//! - It takes two refusals in a row, because a server can refuse a valid login for a moment.
//! - Where an abort is not possible, or has failed before, the rotation only keeps the old version.
//! - It does the same if a restore of the target may have brought a revoked password of the new version's user back. An
//!   abort would leave that user enabled for another overlap, so a person has to revoke the new version instead.

use super::{Rotation, RotationEvent, RotationStage, transition};
use crate::{
    State,
    finding::Kind,
    note::note,
    process::attempt::{KeepReason, StepFailure, StepOutcome},
};

impl State {
    /// Starts the rollback if `outcome` calls for one, and returns whether it did.
    pub(super) fn roll_back_if_refused(&mut self, rotation: &Rotation, outcome: &StepOutcome) -> bool {
        if !is_refused_again(rotation, outcome) || !self.can_return_to_old_version(rotation) {
            return false;
        }
        let completed = rotation.completed_stages.without(RotationStage::Drain);
        let Ok((next, completed_stages)) =
            transition(RotationStage::Drain, RotationEvent::AbortRequested, rotation.order, completed)
        else {
            return false;
        };
        // The rollback makes another version current, so no later login check would report this refusal.
        if self.credentials().get(&rotation.credential).is_some_and(|it| !self.is_current_refused(it)) {
            self.report_unwatched_values(&rotation.credential);
        }
        let mut rotation = Rotation { completed_stages, ..rotation.clone() };
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        self.add_history_entry(&mut rotation, outcome.note());
        let note = note!(RefusedVersionRolledBack, rotation.credential);
        self.add_history_entry(&mut rotation, note.clone());
        self.record_credential_finding(&rotation.credential, Kind::StoreOutdated, "refused", note);
        self.enter_rotation_stage(rotation, next);
        true
    }

    /// Whether the new version is to be tested at intervals. A search for its first use could mistake that test for one.
    pub(crate) fn must_retest_during_overlap(&self, rotation: &Rotation) -> bool {
        self.has_readers_without_fallback(rotation)
            && !self.has_running_search(rotation)
            && !self.awaits_first_use(rotation)
    }

    fn has_readers_without_fallback(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        // Only the Kubernetes operator offers to confirm an overlap.
        let has_binding = || {
            let mut instances =
                self.consumers().values().flat_map(|it| self.delivering_instances(it, credential));
            instances.any(|it| it.report.confirms_overlap)
        };
        self.can_watch(rotation) && (!credential.stores.is_empty() || has_binding())
    }

    fn can_return_to_old_version(&self, rotation: &Rotation) -> bool {
        let credential = self.credentials().get(&rotation.credential);
        credential.is_some_and(|it| {
            self.revoked_password_before(it).is_none() && self.reason_to_withhold(it).is_none()
        }) && self.has_readers_without_fallback(rotation)
            && self.must_confirm_survivor(rotation)
            && (rotation.stage == RotationStage::Drain || self.has_kept_old_version(rotation))
            && self.version_in_use(rotation).is_some()
            && self.why_no_return(rotation).is_none()
            && rotation.history.iter().all(|entry| entry.stage != RotationStage::Rollback)
    }
}

fn is_refused_again(rotation: &Rotation, outcome: &StepOutcome) -> bool {
    let is_refusal = |failure: &StepFailure| failure.kept == Some(KeepReason::NewValueRefused);
    matches!(outcome, StepOutcome::Failed { failure, .. } if is_refusal(failure))
        && rotation.progress.retry.last_failure.as_ref().is_some_and(is_refusal)
}
