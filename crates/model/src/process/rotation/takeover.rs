//! The next rotation may take over an overlap that only waits to expire. It then retires the old version first.

use super::{Rotation, RotationCause, RotationOrder, RotationStage};
use crate::{
    State,
    level::Level,
    name::{CredentialName, RotationId},
    note::{Note, note},
    process::attempt::Job,
    resource::schedule::RotationPolicy,
    state::Timer,
    time::{Span, Time},
};

/// How long AWS's caching clients and the External Secrets Operator keep a secret by default.
const READER_CACHE_TIME: Span = Span::hours(1);

impl State {
    /// Starts the next rotation of a credential. If the previous one is only waiting for its overlap to expire, the new
    /// rotation takes over its old version and retires that first.
    pub(crate) fn start_next_rotation(
        &mut self,
        credential: &CredentialName,
        cause: RotationCause,
        policy: RotationPolicy,
    ) -> RotationId {
        if let Some(waiting) = self.rotation_kept_for_lost_value(credential).cloned() {
            return self.overtake(waiting, cause, policy);
        }
        let in_use = self.open_rotation_of(credential).filter(|it| it.is_seen_in_use()).cloned();
        if let Some(previous) = in_use {
            self.report_ended_in_use(&previous);
        }
        let Some(retiring) = self.close_overlap(credential, note!(EndedByNextRotation)) else {
            return self.start_rotation(credential, cause, RotationOrder::OverlapFirst, policy);
        };
        let id = self.start_rotation(credential, cause, RotationOrder::RevokeFirst, policy);
        self.write_with_timer(Timer::Job(Job::Rotation(id)), |state| {
            state.rotation.rotations.update(&id, |rotation| rotation.retiring = retiring)
        });
        id
    }

    /// Settles a rotation that is only waiting for its overlap to expire. Returns the versions left to retire.
    pub(crate) fn close_overlap(&mut self, credential: &CredentialName, note: Note) -> Option<Vec<u32>> {
        let last = self.credentials().get(credential)?.rotation?;
        let mut rotation = self.rotations().get(&last)?.clone();
        let retiring = std::mem::take(&mut rotation.retiring);
        if std::mem::take(&mut rotation.watch).is_active {
            rotation.progress.cancel_attempt();
            rotation.used_by.clear();
        }
        self.add_history_entry(&mut rotation, note);
        for stage in
            [RotationStage::Drain, RotationStage::Retire, RotationStage::Sever, RotationStage::ProveRefused]
        {
            rotation.completed_stages = rotation.completed_stages.with(stage);
        }
        (rotation.stage, rotation.ended, rotation.held_until) =
            (RotationStage::Settled, Some(self.now()), None);
        if rotation.is_reverted() {
            rotation.finish_reverse_overlap();
        }
        self.set_open_rotation(credential, None);
        self.write_rotation(rotation);
        self.prune_finished_rotations(credential);
        Some(retiring)
    }

    /// The credential's rotation and a time, if readers of its stores may have the old version cached until then. Such a
    /// reader may connect too briefly to be seen at the target, so a check there cannot justify ending the overlap early.
    pub(super) fn overlap_needed_for_caches(&self, credential: &CredentialName) -> Option<(&Rotation, Time)> {
        let rotation = self.open_rotation_of(credential)?;
        let deadline = rotation.drain_until?;
        let start = Time(deadline.0.saturating_sub(rotation.policy.overlap_max.0));
        let until = start.plus(READER_CACHE_TIME).min(deadline);
        let is_needed = until > self.now()
            && self.must_confirm_stores(rotation)
            && self.can_take_over_overlap(rotation)
            && self.rotation_kept_for_lost_value(credential).is_none();
        is_needed.then_some((rotation, until))
    }

    /// The rotation that prevents another rotation of `credential` from starting.
    #[must_use]
    pub fn blocking_rotation(&self, credential: &CredentialName) -> Option<RotationId> {
        if self.rotation_kept_for_lost_value(credential).is_some() {
            return None;
        }
        let rotation = self.open_rotation_of(credential)?;
        let may_have_old_version_users = rotation.is_seen_in_use()
            || self.keeps_optional_instances_waiting(rotation)
            || self.late_consumer_blocking_takeover(rotation).is_some()
            || rotation.readers.store_change.is_some()
            || rotation.readers.store_repairs > 0;
        if may_have_old_version_users { Some(rotation.id) } else { self.unfinished_rotation(credential) }
    }

    pub(crate) fn open_rotation_of(&self, credential: &CredentialName) -> Option<&Rotation> {
        self.rotations().get(&self.credentials().get(credential)?.rotation?)
    }

    /// The credential's rotation, unless only a timed overlap is left of it.
    pub(crate) fn unfinished_rotation(&self, credential: &CredentialName) -> Option<RotationId> {
        let id = self.credentials().get(credential)?.rotation?;
        let rotation = self.rotations().get(&id)?;
        (!self.can_take_over_overlap(rotation)).then_some(id)
    }

    /// Whether the overlap only waits to expire, so that the next rotation can take it over.
    fn can_take_over_overlap(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SECOND {
            return false;
        }
        rotation.stage == RotationStage::Drain
            && rotation.held_until.is_none()
            && rotation.job_wait_until.is_none()
            && self.blocking_hold(rotation).is_none()
            && self.runs_full_overlap(rotation)
            && self.awaited_consumers(rotation).next().is_none()
    }
}
