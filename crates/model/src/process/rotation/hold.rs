//! Rotations whose new version is on hold. These rules apply from feature level 5 on.
//!
//! - Consumers cannot read a version that is on hold. They still acknowledge its events, because they must acknowledge
//!   the hold, and a range or a snapshot covers both. Such an acknowledgement does not count as a switch.
//! - The overlap has no deadline during the hold, and the next rotation cannot take it over.
//! - Lifting the last hold announces the version again and restarts the overlap. Only the new event counts.
//! - From feature level 6 on, a rotation without an overlap does not begin to replace the password during a hold.
//! - A final revocation retires its versions without an overlap, so it never waits for a hold.

use super::{Rotation, RotationOrder, RotationStage, TargetChange, gates::is_held_in_drain};
use crate::{
    State,
    apply::refuse,
    feed::event::{EventKind, EventSubject, ReasonCode},
    level::Level,
    name::{CredentialName, RevocationId, RotationId},
    note::note,
    process::attempt::Job,
    refusal::{Code, Refusal},
    resource::credential::Credential,
};

impl State {
    /// The hold that must be lifted before the rotation can leave its current stage.
    #[must_use]
    pub fn blocking_hold(&self, rotation: &Rotation) -> Option<RevocationId> {
        let is_waiting = matches!(rotation.stage, RotationStage::Distribute | RotationStage::Drain)
            || is_held_in_drain(rotation)
            || self.is_about_to_replace_only_value(rotation);
        if is_waiting { self.hold_on_new_version(rotation) } else { None }
    }

    /// The hold that keeps the job's next step from beginning.
    pub(in crate::process) fn hold_on_step(&self, job: Job) -> Option<RevocationId> {
        let Job::Rotation(id) = job else { return None };
        let rotation = self.rotations().get(&id).filter(|it| self.is_about_to_replace_only_value(it))?;
        self.hold_on_new_version(rotation)
    }

    /// Whether a routine rotation has changed nothing yet, and its next step ends the value that applications have.
    fn is_about_to_replace_only_value(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.stage == RotationStage::Install
            && rotation.target_change == TargetChange::NotYet
            && rotation.order == RotationOrder::OverlapFirst
            && rotation.from.is_some()
            && rotation.ring.is_none()
            && !rotation.replaces_exposed_value()
            && self.credentials().get(&rotation.credential).is_some_and(|it| !it.strategy.has_overlap())
    }

    pub(crate) fn hold_on_new_version(&self, rotation: &Rotation) -> Option<RevocationId> {
        if self.level() < Level::FIFTH {
            return None;
        }
        self.find_hold(&rotation.credential, rotation.to?)
    }

    /// Without an overlap, setting the new value ends the old one, so the rotation could not wait for the hold.
    pub(crate) fn check_rotation_can_wait_for_hold(&self, credential: &Credential) -> Result<(), Refusal> {
        if self.level() < Level::FIFTH {
            return Ok(());
        }
        if credential.strategy.has_overlap() || credential.current.is_none() {
            return Ok(());
        }
        let name = &credential.name;
        let Some(hold) = self.find_hold(name, self.next_version(name)) else { return Ok(()) };
        let message = format!(
            "credential `{name}` is on hold, and a rotation would end its only value: lift the hold with \
             `revolve revocation lift {hold} --reason REASON`, or replace the value with `revolve revoke {name}`"
        );
        refuse(Code::InUse, message)
    }

    /// Stops the timers of an overlap whose new version is on hold. Returns whether the overlap is suspended.
    pub(super) fn suspend_overlap_if_held(&mut self, id: RotationId) -> bool {
        let is_suspended = |rotation: &&Rotation| {
            rotation.stage == RotationStage::Drain && self.hold_on_new_version(rotation).is_some()
        };
        let Some(mut rotation) = self.rotations().get(&id).filter(is_suspended).cloned() else {
            return false;
        };
        if rotation.is_acknowledged || rotation.drain_until.is_some() || rotation.held_until.is_some() {
            rotation.progress.cancel_attempt();
            (rotation.drain_until, rotation.held_until, rotation.watch) = Default::default();
            (rotation.is_acknowledged, rotation.is_closing_gate_connections) = (false, false);
            self.write_rotation(rotation);
        }
        true
    }

    /// Must be called after versions of the credential were put on hold.
    pub(crate) fn suspend_rotation_for_hold(&mut self, name: &CredentialName) {
        let Some(id) = self.credentials().get(name).and_then(|credential| credential.rotation) else {
            return;
        };
        if self.rotations().get(&id).is_some_and(|rotation| rotation.ring.is_some()) {
            self.check_ring_wait(id);
        } else if let Some(rotation) = self.rotations().get(&id).cloned() {
            self.interrupt_rollout_below_level_6(&rotation);
            self.suspend_overlap_if_held(id);
        }
    }

    /// Must be called after a hold on `versions` was lifted.
    pub(crate) fn resume_rotation_after_hold(&mut self, name: &CredentialName, versions: &[u32]) {
        let open =
            self.credentials().get(name).and_then(|credential| self.rotations().get(&credential.rotation?));
        if let Some(rotation) = open.filter(|rotation| self.has_pending_switch(rotation)).cloned()
            && let Some(version) = rotation.to
            && versions.contains(&version)
            && !self.is_held(name, version)
        {
            self.announce_again(rotation, version);
        }
        self.check_ring_wait_of(name);
    }

    /// Whether the new version is published, and the overlap that waits for it is running or still to come.
    fn has_pending_switch(&self, rotation: &Rotation) -> bool {
        let drains_later = rotation.order == RotationOrder::RevokeFirst
            && self
                .versions_of(&rotation.credential)
                .any(|version| version.state.is_live() && Some(version.number) != rotation.to);
        let is_overlap_next = rotation.order == RotationOrder::OverlapFirst
            && !rotation.completed_stages.contains(RotationStage::Drain);
        let is_published = || {
            rotation.published_revision.is_some()
                && !rotation.completed_stages.contains(RotationStage::Rollback)
                && self.credentials().get(&rotation.credential).is_some_and(|row| row.current == rotation.to)
        };
        rotation.stage == RotationStage::Drain || ((drains_later || is_overlap_next) && is_published())
    }

    fn announce_again(&mut self, mut rotation: Rotation, version: u32) {
        if self.level() < Level::FIFTH {
            return;
        }
        let (kind, reason) = if rotation.is_reverted() {
            (EventKind::CredentialRestored, ReasonCode::Unspecified)
        } else {
            (EventKind::CredentialRotated, ReasonCode::Superseded)
        };
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version };
        rotation.published_revision =
            self.append_event(kind, subject, reason, None, rotation.policy.ack_within);
        (rotation.switch, rotation.is_acknowledged) = (None, false);
        if rotation.stage == RotationStage::Drain && rotation.ring.is_none() {
            rotation.progress.cancel_attempt();
            self.add_history_entry(&mut rotation, note!(HoldLifted));
            self.enter_rotation_stage(rotation, RotationStage::Drain);
        } else {
            self.write_rotation(rotation);
        }
    }
}
