//! Required consumers that come or go during an overlap. These rules apply from feature level 6 on.
//!
//! - A consumer is *late* if it was declared, or has subscribed, after the new version was announced. It is never sent that
//!   event, and its application may have been running with the old version all along.
//! - The overlap runs its full length for a late consumer, unless that consumer is waived. No routine rotation takes over
//!   such an overlap until the consumer's instances report the new version.
//! - Tools replace a consumer by removing it and declaring it again. If it has not switched, the rotation therefore waits
//!   for a short time after the removal, so that the consumer can return as a late one. Neither a request nor a
//!   schedule takes over the overlap in that time.
//! - None of this delays a rotation that replaces an exposed value.

use super::{Rotation, RotationStage};
use crate::{
    State,
    level::Level,
    name::{ConsumerName, CredentialName, RotationId},
    note::note,
    resource::consumer::Consumer,
    time::{Span, Time},
};

/// Shorter than the default timeout of the commands that wait for a rotation, because a removal also serves to end a wait.
const REMOVAL_GRACE: Span = Span::minutes(2);

impl State {
    /// The late consumers that are not waived.
    #[must_use]
    pub fn late_consumers_of(&self, rotation: &Rotation) -> Vec<&Consumer> {
        let missed = self.missed_announcements(rotation).into_iter();
        missed.filter(|(consumer, revision)| consumer.is_late_for(*revision)).map(|(it, _)| it).collect()
    }

    /// Until when the rotation waits for a removed consumer to be declared again. `None` if it does not, or no longer does.
    #[must_use]
    pub fn removal_grace_of(&self, rotation: &Rotation) -> Option<Time> {
        rotation.watch.removal_grace_until.filter(|until| *until > self.now())
    }

    /// The events of open rotations that came too early for this consumer, even if they are waived.
    pub(crate) fn announcements_missed_by(&self, consumer: &ConsumerName) -> Vec<u64> {
        let rotations = self.announced.iter().filter_map(|id| self.rotations().get(id));
        let missed = rotations.flat_map(|rotation| self.missed_announcements(rotation));
        missed.filter(|(it, _)| it.name == *consumer).map(|(_, revision)| revision).collect()
    }

    /// Whether there are late consumers, and all of them are waived.
    pub(super) fn are_late_consumers_waived(&self, rotation: &Rotation) -> bool {
        !self.missed_announcements(rotation).is_empty() && self.late_consumers_of(rotation).is_empty()
    }

    /// A late consumer that would lose its login if the next rotation took over this overlap.
    pub(super) fn late_consumer_blocking_takeover(&self, rotation: &Rotation) -> Option<&Consumer> {
        if !self.is_in_routine_overlap(rotation) {
            return None;
        }
        self.late_consumers_of(rotation).into_iter().find(|it| !self.reports_new_version(it, rotation))
    }

    /// The credential's rotation and a time, if a takeover before then would end the login of a removed consumer.
    pub(super) fn removal_blocking_takeover(&self, name: &CredentialName) -> Option<(RotationId, Time)> {
        let rotation = self.open_rotation_of(name)?;
        let until = self.removal_grace_of(rotation)?;
        // A rotation that overtakes another one keeps its old version.
        let is_overtaken = rotation.ring.is_some() || self.rotation_kept_for_lost_value(name).is_some();
        (self.is_in_routine_overlap(rotation) && !is_overtaken).then_some((rotation.id, until))
    }

    /// Whether the rotation is in its overlap, with an old version that still works and is not exposed.
    fn is_in_routine_overlap(&self, rotation: &Rotation) -> bool {
        rotation.stage == RotationStage::Drain
            && !rotation.replaces_exposed_value()
            && rotation.retiring.iter().any(|number| self.is_live(&rotation.credential, *number))
    }

    /// Must be called before a consumer is removed.
    pub(crate) fn start_removal_grace(&mut self, consumer: &ConsumerName) {
        if self.level() < Level::SIXTH {
            return;
        }
        let rotations = self.announced.iter().filter_map(|id| self.rotations().get(id));
        let waiting = rotations.filter(|rotation| {
            matches!(rotation.stage, RotationStage::Distribute | RotationStage::Drain)
                && !rotation.replaces_exposed_value()
                && self.may_not_have_switched(consumer, rotation)
        });
        for mut rotation in Vec::from_iter(waiting.cloned()) {
            rotation.watch.removal_grace_until = Some(self.now().plus(REMOVAL_GRACE));
            self.add_history_entry(&mut rotation, note!(RemovedBeforeSwitch, consumer));
            self.write_rotation(rotation);
        }
    }

    /// Clears a grace period that has passed, so that the rotation's timer moves on.
    pub(super) fn expire_removal_grace(&mut self, id: RotationId) {
        let has_expired = |it: &&Rotation| it.watch.removal_grace_until.is_some_and(|end| end <= self.now());
        if let Some(mut rotation) = self.rotations().get(&id).filter(has_expired).cloned() {
            rotation.watch.removal_grace_until = None;
            self.write_rotation(rotation);
        }
    }

    /// Each consumer that would be awaited if it had been there in time, with the event that it has missed.
    fn missed_announcements(&self, rotation: &Rotation) -> Vec<(&Consumer, u64)> {
        if self.level() < Level::SIXTH {
            return Vec::new();
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return Vec::new() };
        let mut missed = Vec::new();
        for consumer in self.consumers().values() {
            let is_subscribed = if rotation.ring.is_some() {
                consumer.holds_key_ring(credential)
            } else {
                consumer.subscription.covers_credential(&credential.name, &credential.target)
            };
            let must_switch_back = rotation.reverting.as_ref().is_some_and(|it| it.contains(&consumer.name));
            if is_subscribed
                && (consumer.required || must_switch_back)
                && let Some(revision) = self.awaited_revision(rotation, consumer)
                && consumer.came_after(revision)
            {
                missed.push((consumer, revision));
            }
        }
        missed
    }

    /// Whether all instances of the consumer are present, and each has reported that it holds the new version.
    fn reports_new_version(&self, consumer: &Consumer, rotation: &Rotation) -> bool {
        let name = &rotation.credential;
        let rows = self.instances_of(&consumer.name).map(|(_, row)| row);
        let running = Vec::from_iter(rows.filter(|row| row.follows(name) && !row.status.has_exited()));
        running.len() >= usize::try_from(consumer.instances.max(1)).unwrap_or(usize::MAX)
            && consumer.lost_instances.is_empty()
            && running.iter().all(|row| row.versions.get(name).copied() == rotation.to)
    }

    fn may_not_have_switched(&self, name: &ConsumerName, rotation: &Rotation) -> bool {
        let may_have_unknown_replicas = || {
            !self.unknown_replica_notes(rotation).is_empty()
                && self.required_receipts(rotation).any(|(it, _)| it.name == *name)
        };
        self.awaited_consumers(rotation).any(|it| it.name == *name)
            || self.late_consumers_of(rotation).iter().any(|it| it.name == *name)
            || may_have_unknown_replicas()
    }
}
