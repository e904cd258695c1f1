//! Protects the versions that applications may still use after a restore: those that were replaced after the backup, and
//! those whose secret is lost.

use super::{CompletedStages, Rotation, RotationCause, RotationOrder, RotationStage};
use crate::{
    State,
    level::Level,
    name::{CredentialName, RotationId},
    note::{NoteCode, note},
    process::{JobProcess as _, attempt::Job},
    resource::credential::{Strategy, Version},
};

impl State {
    /// Publishes the current version again, and gives the older live ones a new overlap. The `revoked` versions end first.
    /// Returns whether there is such an older version.
    pub(crate) fn resume_overlap(
        &mut self,
        name: &CredentialName,
        cause: RotationCause,
        revoked: &[u32],
    ) -> bool {
        use RotationStage::{Distribute, Install, Prepare, ProveRefused, Retire, Sever, Verify};
        let current = self.credentials().get(name).and_then(|row| row.current);
        let is_older =
            |version: &&Version| version.state.is_live() && current.is_some_and(|n| n != version.number);
        let Some(older) = self.versions_of(name).rfind(is_older).map(|version| version.number) else {
            return false;
        };
        let policy = self.rotation_policy_of(name);
        let id = self.start_rotation(name, cause, RotationOrder::RevokeFirst, policy);
        let is_started_by_restore = self.level() >= Level::SIXTH;
        self.rotation.rotations.update(&id, |rotation| {
            rotation.is_started_by_restore = is_started_by_restore;
            let unneeded: &[RotationStage] =
                if revoked.is_empty() { &[Retire, Sever, ProveRefused] } else { &[] };
            let skipped = [Prepare, Install, Distribute, Verify].into_iter().chain(unneeded.iter().copied());
            rotation.completed_stages = skipped.fold(rotation.completed_stages, CompletedStages::with);
            rotation.stage = rotation.order.next_stage(rotation.completed_stages);
            (rotation.from, rotation.to, rotation.retiring) = (Some(older), current, revoked.to_vec());
        });
        true
    }

    /// Lets a person choose the moment of a rotation that has to end the live version `number` before it creates another.
    pub(crate) fn stop_before_retirement(&mut self, id: RotationId, number: u32) {
        let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
        rotation.stage = RotationStage::Quarantined;
        self.add_history_entry(&mut rotation, note!(SuccessorLost, number));
        self.write_restored_rotation(rotation);
    }

    /// Lets a person choose the moment of a rotation that would overwrite a lost password. Returns whether it has stopped.
    pub(in crate::process) fn stop_before_overwriting_lost_value(&mut self, job: Job) -> bool {
        let Job::Rotation(id) = job else { return false };
        let Some(rotation) = self.rotations().get(&id) else { return false };
        let Some(lost) = self.lost_version_overwritten_by(rotation) else { return false };
        let (mut rotation, note) = (rotation.clone(), note!(LostValueInUse, lost.number, lost.principal));
        self.add_history_entry(&mut rotation, note);
        self.enter_rotation_stage(rotation, RotationStage::Quarantined);
        true
    }

    /// A revocation cannot wait, a rotation stops only once, and one of a single user never has an overlap.
    fn lost_version_overwritten_by(&self, rotation: &Rotation) -> Option<&Version> {
        let has_stopped = || rotation.history.iter().any(|it| it.note.has_code(NoteCode::LostValueInUse));
        if rotation.stage != RotationStage::Prepare || rotation.is_urgent() || has_stopped() {
            return None;
        }
        let strategy = &self.credentials().get(&rotation.credential)?.strategy;
        let Strategy::AlternatingUsers { .. } = strategy else { return None };
        let user = strategy.next_username(self.former_user(rotation));
        self.versions_of(&rotation.credential)
            .rfind(|version| version.principal == user && self.open_loss_of(version).is_some())
    }
}
