//! The rotations that a restore starts for versions which were replaced after the backup, and which applications may
//! still use.

use super::{CompletedStages, RotationCause, RotationOrder, RotationStage};
use crate::{
    State,
    name::{CredentialName, RotationId},
    note::note,
    resource::credential::Version,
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
        self.rotation.rotations.update(&id, |rotation| {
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
}
