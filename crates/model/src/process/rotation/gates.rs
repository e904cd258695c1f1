//! Gates during the overlap. A connection that a gate cannot move to the new login stays on the old one until
//! `overlapMax`. Unless `onOverlapEnd` keeps the old login, the gate then closes it, and the rotation
//! waits briefly for the acknowledgement.

use crate::{
    State,
    level::Level,
    name::{ConsumerName, RotationId},
    note::note,
    process::rotation::{Rotation, RotationStage},
    resource::{
        consumer::Consumer,
        credential::{Credential, Version},
        schedule::OverlapEndAction,
    },
    time::Span,
};

/// How long a rotation waits after `overlapMax` for gates to close connections and acknowledge.
const GATE_CLOSE_WAIT: Span = Span::seconds(30);

impl State {
    /// The versions whose connections gates have to close, because `overlapMax` has passed.
    #[must_use]
    pub fn overdue_versions_of(&self, credential: &Credential) -> &[u32] {
        let is_overdue = |rotation: &&Rotation| {
            let is_extended = rotation.is_closing_gate_connections || rotation.is_past_deadline();
            let has_expired = rotation.drain_until.is_some_and(|end| end <= self.now());
            (rotation.stage == RotationStage::Drain && is_extended)
                || (is_held_in_drain(rotation) && has_expired)
        };
        let overdue = self.open_rotation_of(&credential.name).filter(is_overdue);
        overdue
            .filter(|rotation| !self.keeps_gate_connections(rotation))
            .map_or(&[], |rotation| &rotation.retiring)
    }

    /// Whether connections stay on the old login after `overlapMax`. An exposed value is not kept for them.
    fn keeps_gate_connections(&self, rotation: &Rotation) -> bool {
        self.level() >= Level::SIXTH
            && rotation.policy.on_overlap_end != OverlapEndAction::Retire
            && !rotation.replaces_exposed_value()
            && self.credentials().get(&rotation.credential).is_some_and(|row| row.strategy.has_overlap())
    }

    /// The version that consumers are moving away from, while it may still be used.
    #[must_use]
    pub fn replaced_version_of(&self, credential: &Credential) -> Option<&Version> {
        let rotation = self.open_rotation_of(&credential.name)?;
        let overlaps = credential.strategy.has_overlap()
            && (rotation.stage == RotationStage::Drain || is_held_in_drain(rotation));
        let number = self
            .version_in_use(rotation)
            .filter(|version| overlaps && !self.is_held(&credential.name, *version))?;
        self.versions().get(&(credential.name.clone(), number))
    }

    /// The new version on which an instance of `gate` has failed, while the replaced one may still be used. An instance
    /// that starts meanwhile knows nothing of the failure, and must not end the halt by acknowledging.
    #[must_use]
    pub fn halted_version_of(&self, gate: &ConsumerName, credential: &Credential) -> Option<u32> {
        let rotation = self.open_rotation_of(&credential.name)?;
        let is_halted = self.consumers().get(gate)?.has_failed_instance(rotation.published_revision?)
            && !rotation.is_reverted()
            && self.replaced_version_of(credential).is_some();
        if is_halted { rotation.to } else { None }
    }

    /// Extends an expired overlap once, if it waits only for gates that can use the new version. Returns whether it
    /// was extended.
    pub(super) fn extend_overlap_for_gates(&mut self, id: RotationId) -> bool {
        if self.level() < Level::FOURTH {
            return false;
        }
        let Some(rotation) =
            self.rotations().get(&id).filter(|rotation| rotation.stage == RotationStage::Drain)
        else {
            return false;
        };
        let can_close = |consumer: &Consumer| {
            consumer.settings.gate
                && rotation.published_revision.is_none_or(|revision| !consumer.has_failed_instance(revision))
        };
        let is_due = !rotation.is_closing_gate_connections
            && rotation.drain_until.is_some_and(|end| end <= self.now())
            && self.overlap_end_of(rotation) != OverlapEndAction::Retire
            && !self.keeps_gate_connections(rotation)
            && self.awaited_consumers(rotation).next().is_some()
            && self.awaited_consumers(rotation).all(can_close);
        if is_due {
            let mut rotation = rotation.clone();
            self.add_history_entry(&mut rotation, note!(GatesClosed));
            rotation.drain_until = Some(self.now().plus(GATE_CLOSE_WAIT));
            (rotation.is_closing_gate_connections, rotation.is_acknowledged, rotation.held_until) =
                (true, false, None);
            rotation.progress.cancel_attempt();
            self.write_rotation(rotation);
        }
        is_due
    }
}

/// Whether the rotation is quarantined during its overlap. This has nothing to do with a hold on a version.
pub(super) fn is_held_in_drain(rotation: &Rotation) -> bool {
    rotation.stage == RotationStage::Quarantined
        && rotation.order.next_stage(rotation.completed_stages) == RotationStage::Drain
}
