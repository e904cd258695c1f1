//! Chooses the version for an instance that starts while a rollout is halted.
//!
//! - While the target refuses the new version, every instance starts with the old one. That also holds once the
//!   tests before a retirement have found the new version at fault.
//! - The same applies after an instance has failed on the new version, unless a replica already serves with it.
//! - The failed instance, or a replacement for it, tries the new version again, so that the halt can end. It does so only
//!   if a replica keeps the service up meanwhile, or if it has no replicas.
//! - While those tests are being repeated, a starting instance has to wait, because they may end the old version.
//! - A client library's pool starts with the old version during every halt, because it tests the new one before it switches.
//!   So does a job, and a program under `revolve exec` that is no instance.
//! - A version that is revoked, on hold or exposed is never chosen.
//!
//! An instance that starts with the old version then asks for a turn like any other. Only a read that says that it is an
//! instance's first gets that version. Any other reader would acknowledge the rotation with it, and never read again.

use crate::{
    State,
    feed::{
        budget::{FleetRole, InstanceState, ValueCondition},
        instance::RunningInstance,
    },
    hooks,
    name::ConsumerName,
    process::rotation::Rotation,
    resource::{
        consumer::Consumer,
        credential::{Credential, Version},
    },
};

impl State {
    /// The replaced version, if an instance without a value should start with it instead of the current one.
    #[must_use]
    pub fn old_version_to_start_with(
        &self,
        (consumer, instance): (&ConsumerName, &str),
        credential: &Credential,
    ) -> Option<&Version> {
        let rotation = self.rotations().get(&credential.rotation?)?;
        let fallback = self.fallback_version_of(&credential.name);
        let old = fallback.or_else(|| self.replaced_version_of(credential))?;
        let can_wait = self.has_restart_budget()
            && rotation.ring.is_none()
            && rotation.reverting.is_none()
            && !rotation.replaces_exposed_value()
            && !hooks::is_leaked(self, &credential.name, old.number)
            && credential.current > Some(old.number)
            && self.condition_of(&credential.name, old.number) == ValueCondition::Working;
        if !can_wait {
            return None;
        }
        let consumer = self.consumers().get(consumer)?;
        let must_wait = fallback.is_some()
            || self.is_current_refused(credential)
            || self.must_avoid_new_version((consumer, instance), credential, rotation);
        must_wait.then_some(old)
    }

    /// Whether neither version is safe to start with. The new one has failed its last test, and the attempt that is running
    /// ends the old one if the test now passes. That attempt knows only the instances that were there when it began.
    #[must_use]
    pub fn must_delay_start(&self, credential: &Credential) -> bool {
        self.fallback_version_of(&credential.name).is_some()
            && self.open_rotation_of(&credential.name).is_some_and(|it| it.progress.attempt.is_some())
    }

    fn must_avoid_new_version(
        &self,
        (consumer, instance): (&Consumer, &str),
        credential: &Credential,
        rotation: &Rotation,
    ) -> bool {
        let Some(revision) = rotation.published_revision else { return false };
        let now = self.now();
        let own = self.instances().get(&(consumer.name.clone(), instance.to_owned()));
        // A client library names no program, and may read before it connects to the feed.
        let Some(own) = own.filter(|row| row.status.program != 0) else {
            return consumer.has_failed_instance(revision)
                || !self.halting_instances(rotation, now).is_empty();
        };
        let has_failed =
            |name: &str| consumer.failures().any(|(failed, it)| failed == name && it.revision == revision);
        let holds_new =
            |row: &RunningInstance| row.versions.get(&credential.name).copied() == credential.current;
        let replicas = Vec::from_iter(self.instances_of(&consumer.name).filter(|(name, row)| {
            *name != instance
                && row.status.program == own.status.program
                && row.status.role != FleetRole::Dismissed
        }));
        if !consumer.has_failed_instance(revision)
            || replicas.iter().any(|(_, row)| row.status.serves(now) && holds_new(row))
        {
            return false;
        }
        let is_replacement = own.status.role == FleetRole::Added
            && replicas.iter().any(|(name, row)| has_failed(name) && row.status.is_gone(now));
        let keeps_old_value = |row: &RunningInstance| {
            row.versions.contains_key(&credential.name)
                && !holds_new(row)
                && !row.status.is_gone(now)
                && row.status.state != InstanceState::Down
        };
        let may_fail = replicas.is_empty() || replicas.iter().any(|(_, row)| keeps_old_value(row));
        let tries_again = may_fail && (has_failed(instance) || is_replacement);
        !tries_again
    }
}
