//! The last tests before a retirement can find a fault, and keep the old version. From feature level 6 on, that version
//! stays available until an attempt may have changed the target.
//!
//! - The rotation can be aborted between two attempts, as in its overlap. Consumers have only been notified of the new
//!   version, because the end of the old one is announced only once it is retired.
//! - Once the new version was found at fault, instances start with the old one, and none restarts to leave it.
//! - When the tests pass and an instance may hold the old version, the overlap starts again so that it can switch.

use serde::{Deserialize, Serialize};

use super::{Rotation, RotationOrder, RotationStage};
use crate::{
    State,
    level::Level,
    name::{ConsumerName, CredentialName},
    process::attempt::{KeepReason, StepOutcome, UnfinishedStep},
    resource::credential::Version,
};

/// What the attempts to retire the old version after an overlap have shown. Later variants override earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RetirementStatus {
    /// No attempt has got past its tests.
    #[default]
    NoEffect,
    /// No attempt has got past its tests, and one has found the new version refused or with other rights.
    NewVersionFaulty,
    /// An attempt may have changed the target.
    MayHaveEffect,
}

impl State {
    /// Whether tests have kept the old version working, although the rotation is past its overlap.
    #[must_use]
    pub fn has_kept_old_version(&self, rotation: &Rotation) -> bool {
        let is_kept = match rotation.readers.retirement {
            RetirementStatus::NoEffect => self.reason_to_keep_old_value(rotation).is_some(),
            RetirementStatus::NewVersionFaulty => true,
            RetirementStatus::MayHaveEffect => false,
        };
        is_kept
            && rotation.stage == RotationStage::Retire
            && rotation.order == RotationOrder::OverlapFirst
            && self.must_match_old_version(rotation)
            && self.version_in_use(rotation).is_some()
    }

    /// The kept version that instances use instead of the current one, because that was found at fault.
    pub(crate) fn fallback_version_of(&self, credential: &CredentialName) -> Option<&Version> {
        let rotation = self.open_rotation_of(credential).filter(|it| self.has_fallback_version(it))?;
        self.versions().get(&(credential.clone(), rotation.from?))
    }

    /// Names an instance or job that may have started with the kept version, and so has to switch before that ends.
    #[must_use]
    pub fn fallback_user_of(&self, rotation: &Rotation) -> Option<String> {
        if !self.has_fallback_version(rotation) {
            return None;
        }
        let credential = self.credentials().get(&rotation.credential)?;
        let is_subscriber = |name: &ConsumerName| {
            self.consumers()
                .get(name)
                .is_some_and(|it| it.subscription.covers_credential(&credential.name, &credential.target))
        };
        for ((consumer, instance), row) in self.instances().iter() {
            let may_hold_old_version = row.follows(&credential.name)
                && !row.status.has_exited()
                && row.versions.get(&credential.name).copied() != credential.current;
            if may_hold_old_version && is_subscriber(consumer) {
                return Some(format!("instance `{instance}` of consumer `{consumer}`"));
            }
        }
        self.jobs_of(&credential.name).find(|job| Some(job.version) == rotation.from).map(ToString::to_string)
    }

    pub(super) fn has_fallback_version(&self, rotation: &Rotation) -> bool {
        rotation.readers.retirement == RetirementStatus::NewVersionFaulty
            && self.has_kept_old_version(rotation)
            && self.can_watch(rotation)
    }

    /// Must be called before `outcome` changes the retry state.
    pub(super) fn track_retirement(&self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let follows_overlap =
            rotation.stage == RotationStage::Retire && rotation.order == RotationOrder::OverlapFirst;
        if self.level() < Level::SIXTH || !follows_overlap {
            return;
        }
        // The previous attempt may have ended below feature level 6, where none was tracked.
        let has_failed_at_target =
            rotation.progress.retry.last_failure.as_ref().is_some_and(|it| it.kept.is_none());
        let status =
            if has_failed_at_target { RetirementStatus::MayHaveEffect } else { status_after(outcome) };
        rotation.readers.retirement = rotation.readers.retirement.max(status);
    }

    /// Returns to the overlap, after the tests have passed and `outcome` has reported a user of the kept version.
    pub(super) fn reopen_overlap(&mut self, mut rotation: Rotation, outcome: &StepOutcome) {
        self.add_history_entry(&mut rotation, outcome.note());
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        rotation.completed_stages = rotation.completed_stages.without(RotationStage::Drain);
        self.enter_rotation_stage(rotation, RotationStage::Drain);
    }
}

/// What one attempt shows. A success needs no record, because the old version is then no longer live.
const fn status_after(outcome: &StepOutcome) -> RetirementStatus {
    match outcome {
        StepOutcome::Failed { failure, .. } => match failure.kept {
            Some(KeepReason::NewValueRefused | KeepReason::OtherRights) => RetirementStatus::NewVersionFaulty,
            Some(KeepReason::Unconfirmed) => RetirementStatus::NoEffect,
            None => RetirementStatus::MayHaveEffect,
        },
        StepOutcome::Unknown { .. } | StepOutcome::Unfinished(UnfinishedStep::Waiting { .. }) => {
            RetirementStatus::MayHaveEffect
        }
        StepOutcome::Done { .. }
        | StepOutcome::Observed { .. }
        | StepOutcome::InUse { .. }
        | StepOutcome::Unfinished(_)
        | StepOutcome::Prepared { .. }
        | StepOutcome::Reserved { .. }
        | StepOutcome::Issued { .. }
        | StepOutcome::Probed(_)
        | StepOutcome::StillLive { .. } => RetirementStatus::NoEffect,
    }
}
