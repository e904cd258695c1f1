//! From feature level 6 on, a value that has leaked, or that a person who has left knows, is kept for applications that would
//! otherwise go down.
//!
//! - It is kept while the target does not accept the new login, and while [a lost instance](crate::feed::lost_instance)
//!   may use it. That does not make the overlap a timed one, so the policy still decides about a consumer that is awaited.
//! - It is also kept until the Kubernetes operator has made [its last check](super::delivery_check).
//! - It is never kept beyond the overlap's deadline. A revocation ends it at once, also that at the deadline of a leak.
//! - A lost instance gets one overlap. The one that a retry starts is only for the consumers that are awaited.
//! - It is not kept if the current version is exposed too, because the replacement of that has to wait for this rotation.

use super::{Rotation, RotationOrder, RotationStage};
use crate::{
    State, hooks,
    level::Level,
    name::CredentialName,
    process::attempt::StepFailure,
    resource::credential::Credential,
    time::{Span, Time},
};

impl State {
    /// Until when the rotation may keep an exposed old value. `None` if it has none, or may not keep it any longer.
    pub(crate) fn exposed_value_deadline(&self, rotation: &Rotation) -> Option<Time> {
        let deadline = rotation.drain_until?;
        let may_keep = deadline > self.now()
            && !rotation.is_closing_gate_connections
            && rotation.replaces_exposed_value()
            && rotation.order == RotationOrder::OverlapFirst
            && rotation.reverting.is_none()
            && self.has_old_value_worth_keeping(rotation)
            && !self.is_current_exposed(&rotation.credential);
        may_keep.then_some(deadline)
    }

    /// Whether the overlap of an exposed value goes on because a lost instance may use that value.
    #[must_use]
    pub fn keeps_exposed_value_for_lost_instance(&self, rotation: &Rotation) -> bool {
        self.exposed_value_deadline(rotation).is_some() && self.must_await_lost_instance(rotation)
    }

    /// Whether a lost instance may use the old value, and is awaited even if that value is exposed.
    pub(crate) fn must_await_lost_instance(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH
            || rotation.readers.has_overlap_expired
            || self.is_current_exposed(&rotation.credential)
        {
            return false;
        }
        self.credentials().get(&rotation.credential).is_some_and(|it| self.has_plain_overlap(it, rotation))
            && !self.lost_instances_of(rotation).is_empty()
    }

    /// Whether a leaked old version has to stay, because a test has shown that the current one cannot take its place.
    pub(crate) fn is_replacement_faulty(&self, credential: &Credential) -> bool {
        if self.level() < Level::SIXTH || self.is_current_exposed(&credential.name) {
            return false;
        }
        let has_kept_old_value =
            |it: &Rotation| it.reverting.is_none() && self.reason_to_keep_old_value(it).is_some();
        self.is_current_refused(credential)
            || self.open_rotation_of(&credential.name).is_some_and(has_kept_old_value)
    }

    /// Whether the rotation may be waiting for one of the reasons above, and has to decide that again.
    pub(super) fn may_be_keeping_old_value(&self, rotation: &Rotation) -> bool {
        let last_failure = rotation.progress.retry.last_failure.as_ref();
        (rotation.stage == RotationStage::Retire && last_failure.is_some_and(|it| it.kept.is_some()))
            || (rotation.stage == RotationStage::Drain && !self.lost_instances_of(rotation).is_empty())
            || rotation.delivery_wait_since().is_some()
    }

    /// Shortens the pause after a test that has kept an exposed value, so that the value ends on time.
    pub(super) fn pause_after_failure(
        &self,
        rotation: &Rotation,
        failure: &StepFailure,
        pause: Span,
    ) -> Span {
        let has_kept_exposed_value = rotation.stage == RotationStage::Retire
            && failure.kept.is_some()
            && rotation.replaces_exposed_value();
        if !has_kept_exposed_value {
            return pause;
        }
        self.exposed_value_deadline(rotation).map_or(Span(0), |end| pause.min(end.since(self.now())))
    }

    fn is_current_exposed(&self, name: &CredentialName) -> bool {
        let current = self.credentials().get(name).and_then(|it| it.current);
        current
            .is_some_and(|it| hooks::is_leaked(self, name, it) || hooks::is_version_exposed(self, name, it))
    }
}
