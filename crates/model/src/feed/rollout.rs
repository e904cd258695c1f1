//! Connects [the restart budget](super::budget) to the state: loads a consumer's fleet, stores it, and says what halts
//! a rollout. This applies from feature level 6 on.

mod adapter;
pub mod commands;
mod reused_names;
mod start;

use super::{
    budget::{FleetRole, InstanceConnection, InstanceFleet, InstanceState, InstanceStatus, ValueCondition},
    event::{Event, EventSubject},
    instance::{AwaitedInstances, InstanceKey, RunningInstance},
};
use crate::{
    State, caps,
    level::Level,
    mutations::{Mutation, is_mutated},
    name::{ConsumerName, CredentialName},
    process::{
        attempt::Job,
        rotation::{Rotation, RotationCause, RotationStage},
    },
    resource::{
        consumer::Consumer,
        credential::{Credential, VersionState},
    },
    state::Timer,
    time::Time,
};

/// An instance that halts a rollout.
#[derive(Clone, Copy, Debug)]
pub struct HaltingInstance<'a> {
    pub consumer: &'a Consumer,
    /// Empty if the consumer does not name its instances.
    pub name: &'a str,
    pub since: Time,
    pub cause: HaltCause<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HaltCause<'a> {
    /// What the instance has reported about the new version.
    Failed(&'a str),
    /// Why it does not serve, if it has said so.
    Down(&'a str),
    /// It was allowed to restart, and has not reported back.
    Overdue,
    /// It has exited or lost its connection, and the others cannot restart without it. The text says how it
    /// has crashed, if it has.
    Gone(&'a str),
    /// It has lost its connection and may still use the old version. No other instance waits for it.
    Disconnected,
    /// The consumer declares it, but it is not running.
    Missing,
    /// It has switched without a check, and the target has shown no session with the new version.
    Unseen,
    /// It waits for a turn, and the new login has not passed its last test. The text says why.
    NewLoginFailed(&'a str),
}

impl State {
    #[must_use]
    pub fn has_restart_budget(&self) -> bool {
        self.level() >= Level::SIXTH
    }

    /// Whether some of a consumer's instances have yet to switch to another version.
    #[must_use]
    pub fn is_rolling_out(&self, consumer: &Consumer) -> bool {
        self.rollouts_of(consumer).next().is_some()
            || self
                .instances_of(&consumer.name)
                .any(|(_, it)| it.status.is_waiting && !it.status.is_gone(self.now()))
    }

    /// The instances that keep a rotation's new version from being rolled out.
    #[must_use]
    pub fn halting_instances<'a>(&'a self, rotation: &'a Rotation, now: Time) -> Vec<HaltingInstance<'a>> {
        if !self.has_restart_budget() {
            return self.halting_instances_below_level_6(rotation, now).collect();
        }
        let mut halting = Vec::new();
        if !self.is_overlapping(rotation) {
            return halting;
        }
        let mut consumers = Vec::from_iter(self.awaited_consumers(rotation));
        for optional in self.halted_optional_consumers(rotation) {
            if consumers.iter().all(|it| it.name != optional.name) {
                consumers.push(optional);
            }
        }
        for consumer in consumers {
            if let Some((since, detail)) = self.late_binding_failure(rotation, consumer) {
                halting.push(HaltingInstance { consumer, name: "", since, cause: HaltCause::Failed(detail) });
                continue;
            }
            let Some(revision) = self.awaited_revision(rotation, consumer) else { continue };
            let failures = || consumer.failures().filter(|(_, failure)| failure.revision == revision);
            halting.extend(failures().map(|(name, failure)| HaltingInstance {
                consumer,
                name,
                since: failure.at,
                cause: HaltCause::Failed(&failure.detail),
            }));
            let AwaitedInstances { running: mut awaited, missing } =
                self.awaited_instances(consumer, revision);
            // An abort clears the failures on the aborted version, but still waits for the instances that crashed on it.
            if rotation.is_reverted() && missing > 0 {
                let rows = self.instances_of(&consumer.name);
                let crashed = rows.filter(|(_, row)| row.status.state == InstanceState::Crashed);
                awaited.extend(crashed.map(|(name, _)| name));
            }
            let unavailable = self.unavailable_instances(consumer, &awaited, rotation.last_entry_at(), now);
            halting
                .extend(unavailable.into_iter().filter(|it| failures().all(|(failed, _)| failed != it.name)));
            if halting.iter().any(|it| it.consumer.name == consumer.name) {
                continue;
            }
            if let Some((since, reason)) = self.test_that_halts(rotation, &consumer.name) {
                let cause = HaltCause::NewLoginFailed(reason);
                halting.push(HaltingInstance { consumer, name: "", since, cause });
            } else if let Some((name, since)) = self.overdue_replica(rotation, &consumer.name, now) {
                halting.push(HaltingInstance { consumer, name, since, cause: HaltCause::Unseen });
            }
        }
        halting
    }

    /// The instances that keep another one from restarting, or that are `awaited` and cannot acknowledge. None counts as
    /// halting from before `wait_began`.
    pub(crate) fn unavailable_instances<'a>(
        &'a self,
        consumer: &'a Consumer,
        awaited: &[&str],
        wait_began: Time,
        now: Time,
    ) -> Vec<HaltingInstance<'a>> {
        let fleet = self.fleet_of(consumer, now);
        let (is_restart_pending, mut halting) = (fleet.has_waiting_instance(), Vec::new());
        for ((name, row), status) in self.instances_of(&consumer.name).zip(&fleet.instances) {
            if let Some(cause) = halt_cause(status, &row.problem, is_restart_pending, now)
                && (is_restart_pending || awaited.contains(&name))
            {
                let since = if status.is_gone(now) { status.seen } else { status.since };
                halting.push(HaltingInstance { consumer, name, since: since.max(wait_began), cause });
            }
        }
        if is_restart_pending && fleet.missing() > 0 {
            halting.push(HaltingInstance {
                consumer,
                name: "",
                since: wait_began,
                cause: HaltCause::Missing,
            });
        }
        halting
    }

    /// Whether a version is unknown because a restore has lost it, and may still work. That is assumed for as long as an
    /// older version is live and not on hold.
    #[must_use]
    pub fn is_lost_version(&self, name: &CredentialName, number: u32) -> bool {
        !self.versions().contains(&(name.clone(), number))
            && !self.is_version_pruned(name, number)
            && self
                .versions_of(name)
                .any(|it| it.number < number && it.state.is_live() && !self.is_held(name, it.number))
    }

    /// Whether an instance has reported that it holds a version that the rotation is waiting to retire.
    pub(crate) fn holds_retiring_version(&self, consumer: &Consumer, rotation: &Rotation) -> bool {
        let is_waived = rotation.published_revision.is_some_and(|it| consumer.waived.contains(&it));
        let mut held =
            self.instances_of(&consumer.name).filter_map(|(_, it)| it.versions.get(&rotation.credential));
        rotation.ring.is_none()
            && rotation.stage == RotationStage::Drain
            && !is_waived
            && held.any(|version| rotation.retiring.contains(version))
    }

    /// Whether a halted rollout keeps instances of an optional consumer on the version that the rotation would retire.
    /// If that has extended the overlap, it stays true until they have had their turns.
    pub(crate) fn keeps_optional_instances_waiting(&self, rotation: &Rotation) -> bool {
        !self.halted_optional_consumers(rotation).is_empty()
    }

    /// The optional consumers whose instances are still taking turns, or have halted. Ending the old version would restart
    /// the remaining ones together, with a login that may not work for them. A timed overlap checks this at its deadline.
    pub(crate) fn optional_consumers_taking_turns(&self, rotation: &Rotation) -> Vec<&Consumer> {
        let is_taking_turns = |consumer: &Consumer| {
            rotation.published_revision.is_some_and(|revision| consumer.has_failed_instance(revision))
                || self.fleet_of(consumer, self.now()).has_waiting_instance()
        };
        if !self.has_restart_budget() || !self.is_ordinary_overlap(rotation) {
            return Vec::new();
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return Vec::new() };
        let optional = self.consumers().values().filter(|it| {
            !it.required && it.subscription.covers_credential(&credential.name, &credential.target)
        });
        let consumers = Vec::from_iter(
            optional.filter(|it| self.holds_retiring_version(it, rotation) && is_taking_turns(it)),
        );
        if consumers.is_empty() || self.is_timed_overlap(rotation) { Vec::new() } else { consumers }
    }

    /// Whether the rotation waits for consumers while the old login works, and is neither aborted nor urgent.
    pub(crate) fn is_ordinary_overlap(&self, rotation: &Rotation) -> bool {
        rotation.cause != RotationCause::Revoked
            && rotation.ring.is_none()
            && !rotation.is_reverted()
            && !rotation.replaces_exposed_value()
            && self.is_overlapping(rotation)
    }

    fn halted_optional_consumers(&self, rotation: &Rotation) -> Vec<&Consumer> {
        let now = self.now();
        let is_halted = |consumer: &Consumer| {
            rotation.published_revision.is_some_and(|revision| consumer.has_failed_instance(revision))
                || !self.unavailable_instances(consumer, &[], now, now).is_empty()
                || self.test_that_halts(rotation, &consumer.name).is_some()
                || self.is_waiting_for_session(rotation, &consumer.name)
                || (rotation.is_past_deadline() && self.fleet_of(consumer, now).has_waiting_instance())
        };
        self.consumers()
            .values()
            .filter(|it| !it.required && self.holds_retiring_version(it, rotation) && is_halted(it))
            .collect()
    }

    /// Whether the rotation waits for consumers while the old version works.
    pub(super) fn is_overlapping(&self, rotation: &Rotation) -> bool {
        let credential = self.credentials().get(&rotation.credential);
        if rotation.ring.is_some() {
            return rotation.from.is_some() && credential.is_some_and(|it| it.current.is_some());
        }
        matches!(rotation.stage, RotationStage::Drain | RotationStage::Quarantined)
            && credential.is_some_and(|it| self.keeps_old_value(it))
    }

    /// Makes the instances that use the event's credential report again, because the change may stop them from serving.
    pub(super) fn require_reports_after(&mut self, event: &Event) {
        if !self.has_restart_budget() {
            return;
        }
        let EventSubject::Version { credential, .. } = &event.about else { return };
        let is_affected = |((consumer, _), row): &(&InstanceKey, &RunningInstance)| {
            // Skipping the instances that have no report to discard keeps a mass revocation cheap.
            (row.status.state != InstanceState::Unknown || row.versions.contains_key(credential))
                && row.follows(credential)
                && self.consumers().get(consumer).is_some_and(|it| it.is_recipient_of(event))
        };
        let affected =
            Vec::from_iter(self.instances().iter().filter(is_affected).map(|(key, _)| key.clone()));
        for key in affected {
            self.feed.instances.update(&key, |row| {
                row.status.require_new_report(event.at);
                if is_mutated(Mutation::FailureForgotten) {
                    row.status.state = InstanceState::Serving;
                }
            });
        }
    }

    /// The fleet, in the order of [`State::instances_of`].
    #[must_use]
    pub fn fleet_of(&self, consumer: &Consumer, now: Time) -> InstanceFleet {
        let instances =
            self.instances_of(&consumer.name).map(|(name, row)| self.inferred_status(consumer, name, row));
        // A fleet may shrink below its declared size, but a consumer that declares several instances needs at least two.
        let minimum = consumer.expected_instances().max(if consumer.instances > 1 { 2 } else { 1 });
        // An instance that is known only from its receipts does not count as missing.
        let is_untracked =
            |name: &&String| !self.instances().contains(&(consumer.name.clone(), (*name).clone()));
        InstanceFleet {
            instances: instances.collect(),
            minimum: minimum.saturating_sub(consumer.instance_enforced.keys().filter(is_untracked).count()),
            declared: usize::try_from(consumer.instances).unwrap_or(usize::MAX),
            is_rolling_out: self.is_rolling_out(consumer),
            now,
        }
    }

    /// Changes a consumer's fleet. `change` also gets the sorted names of the instances.
    pub(super) fn update_fleet(
        &mut self,
        name: &ConsumerName,
        change: impl FnOnce(&mut InstanceFleet, &[String]),
    ) {
        let Some(consumer) = self.consumers().get(name) else { return };
        let names = Vec::from_iter(self.instances_of(name).map(|(name, _)| name.to_owned()));
        let mut fleet = self.fleet_of(consumer, self.now());
        let before = Vec::from_iter(self.instances_of(name).map(|(_, row)| row.status));
        change(&mut fleet, &names);
        fleet.dismiss_replaced();
        let mut dismissed = Vec::new();
        for ((instance, status), before) in names.into_iter().zip(fleet.instances).zip(before) {
            if status == before {
                continue;
            }
            let key = (name.clone(), instance);
            self.write_with_timer(Timer::Instance(key.clone()), |state| {
                state.feed.instances.update(&key, |row| row.set_status(status))
            });
            if status.role == FleetRole::Dismissed {
                dismissed.push((key.1, status.has_exited()));
            }
        }
        self.release_instances(name, &dismissed);
    }

    /// Like [`State::update_fleet`], for one instance. Does nothing if it is not known.
    pub(super) fn update_instance(
        &mut self,
        key: &InstanceKey,
        change: impl FnOnce(&mut InstanceFleet, usize),
    ) {
        self.update_fleet(&key.0, |fleet, names| {
            if let Ok(index) = names.binary_search(&key.1) {
                change(fleet, index);
            }
        });
    }

    /// Removes an instance that was not seen in time, unless a rollout needs it.
    pub(super) fn expire_unless_needed(&mut self, key: &InstanceKey) {
        let (lost, mut may_expire) = (self.to_lost_instance(key), false);
        self.update_instance(key, |fleet, index| {
            fleet.dismiss_replaced();
            may_expire = fleet.expire(index);
        });
        let is_given_up = may_expire || self.instances().get(key).is_none_or(|row| row.status.has_exited());
        if is_given_up && let Some(lost) = lost {
            self.record_lost_instance(key, lost);
        }
        if may_expire {
            self.release_instances(&key.0, &[(key.1.clone(), true)]);
        } else if let Some(row) = self.instances().get(key) {
            // `expire` may have marked the instance as `Left`, and rotations then no longer wait for its receipt.
            let has_exited = row.status.has_exited();
            self.refresh_instance(key.clone(), row.credentials.clone());
            if has_exited && let Some(consumer) = self.consumers().get(&key.0).cloned() {
                self.recount_instances(consumer);
            }
        }
    }

    /// Clears the failures of these instances, which are given as `(name, is_removed)`. One that is not removed may still
    /// hold a value, so it stays until it expires.
    fn release_instances(&mut self, name: &ConsumerName, instances: &[(String, bool)]) {
        if instances.is_empty() {
            return;
        }
        let Some(mut consumer) = self.consumers().get(name).cloned() else { return };
        for (instance, is_removed) in instances {
            consumer.retain_failures(|failed, _| failed != instance);
            if *is_removed {
                consumer.instance_enforced.remove(instance);
                self.drop_instance(&(name.clone(), instance.clone()));
            }
        }
        self.recount_instances(consumer);
    }

    /// The open rotations for which some of the consumer's instances have yet to switch.
    fn rollouts_of<'a>(&'a self, consumer: &'a Consumer) -> impl Iterator<Item = &'a Rotation> {
        // Rotations sort before grants.
        let open =
            self.open.iter().map_while(|job| if let Job::Rotation(id) = job { Some(id) } else { None });
        open.filter_map(|id| self.rotations().get(id)).filter(move |rotation| {
            let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
            let is_unsettled =
                |revision| !consumer.has_settled(revision) || consumer.has_failed_instance(revision);
            // The new version was revoked or put on hold, and the old one is still in use.
            let is_interrupted =
                || !self.has_readable_version(credential) && self.old_versions(credential).next().is_some();
            consumer.subscription.covers_credential(&credential.name, &credential.target)
                && (self.awaited_revision(rotation, consumer).is_some_and(is_unsettled) || is_interrupted())
        })
    }

    /// Whether version `number` still works for an instance that holds it.
    fn condition_of(&self, name: &CredentialName, number: u32) -> ValueCondition {
        let Some(credential) = self.credentials().get(name) else { return ValueCondition::Working };
        let (is_replaced, is_ring) = (credential.current != Some(number), self.has_key_ring(credential));
        // Signers have no key until every verifier has the next one.
        if is_ring && credential.current.is_none() {
            return ValueCondition::Ended;
        }
        let Some(version) = self.versions().get(&(name.clone(), number)) else {
            return match self.is_lost_version(name, number) {
                _ if is_ring => ValueCondition::Working,
                // A later rotation may have overwritten it.
                true if credential.current > Some(number) => ValueCondition::AboutToExpire,
                true => ValueCondition::Working,
                false => ValueCondition::Ended,
            };
        };
        let is_overwritten = is_replaced && !self.keeps_old_value(credential);
        let is_unusable = !version.state.is_live() || self.is_held(name, number) || is_overwritten;
        // A ring keeps working in part when one of its keys ends, so its instances still restart in turn.
        if is_unusable && !is_ring {
            ValueCondition::Ended
        } else if !version.state.is_live() || (is_replaced && version.is_about_to_expire(self.now())) {
            ValueCondition::AboutToExpire
        } else if credential.current.is_some_and(|current| current < number) {
            ValueCondition::Aborted
        } else {
            ValueCondition::Working
        }
    }

    /// Whether a replaced version works until it is retired.
    pub(crate) fn keeps_old_value(&self, credential: &Credential) -> bool {
        credential.strategy.has_overlap()
            || self.targets().get(&credential.target).is_some_and(|target| target.keeps_replaced_password())
    }

    fn has_readable_version(&self, credential: &Credential) -> bool {
        credential
            .current
            .is_some_and(|it| self.is_live(&credential.name, it) && !self.is_held(&credential.name, it))
    }

    /// The versions that were replaced and are not retired yet.
    fn old_versions<'a>(&'a self, credential: &'a Credential) -> impl Iterator<Item = u32> {
        self.versions_of(&credential.name).filter(|it| it.state == VersionState::Tainted).map(|it| it.number)
    }
}

impl RunningInstance {
    fn set_status(&mut self, status: InstanceStatus) {
        self.status = status;
        self.expires = self.expires.max(status.seen.plus(caps::INSTANCE_TTL));
        if status.has_exited() {
            self.versions.clear();
        }
    }

    /// Whether rotations wait for its acknowledgement.
    pub(super) fn is_running(&self) -> bool {
        !self.status.has_exited() && self.status.connection != InstanceConnection::Unobserved
    }
}

/// Why an instance halts a rollout, if it does. With `is_restart_pending`, an instance of its fleet waits to restart.
fn halt_cause<'a>(
    status: &InstanceStatus,
    problem: &'a str,
    is_restart_pending: bool,
    now: Time,
) -> Option<HaltCause<'a>> {
    let is_restarting = status.state == InstanceState::Restarting;
    let has_crashed = status.state == InstanceState::Crashed;
    if !status.halts_rollout(now) {
        let is_silent = matches!(status.state, InstanceState::Unknown | InstanceState::Starting)
            && status.role != FleetRole::Dismissed
            && now.since(status.since) > caps::TURN_TIMEOUT;
        (is_silent && is_restart_pending).then_some(HaltCause::Down(""))
    } else if status.is_gone(now) && (is_restart_pending || is_restarting || has_crashed) {
        Some(HaltCause::Gone(if has_crashed { problem } else { "" }))
    } else if status.is_gone(now) {
        status.saw_rollout.then_some(HaltCause::Disconnected)
    } else if is_restarting {
        Some(HaltCause::Overdue)
    } else {
        is_restart_pending.then_some(HaltCause::Down(problem))
    }
}
