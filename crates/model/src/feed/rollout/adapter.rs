//! Derives the states of the instances that do not report them: the agents of releases 0.3 to 0.5, and the client
//! libraries. Their `program` is 0.
//!
//! - Such an agent asks for a turn only while its application works, so that request counts as a report that it serves.
//! - An instance also serves once it has enforced all of its events, unless one of its credentials has no value to read.
//! - After a failed receipt, it is down until it has enforced all of its events.

use crate::{
    Actor, State,
    apply::Apply as _,
    feed::{
        budget::{
            InstanceConnection, InstanceFleet, InstanceState, InstanceStatus, StateReport, ValueCondition,
        },
        instance::{ReportInstance, RunningInstance},
        receipt::Receipt,
        rollout::commands::ConnectInstance,
        turn::{SwitchPermission, TakeTurn},
    },
    name::ConsumerName,
    outcome::{CommandEffect, CommandOutcome},
    resource::{
        consumer::Consumer,
        credential::{Credential, Version},
    },
    time::Time,
};

impl State {
    /// What the restart budget allows the instance. [`SwitchPermission::WithTurn`] means only that [`TakeTurn`] would change
    /// its status, which may be to record that it waits.
    pub(in crate::feed) fn turn_from_budget(
        &self,
        consumer: &Consumer,
        instance: &str,
        revision: u64,
    ) -> SwitchPermission {
        let condition = self.condition_of_old_values(consumer, instance, revision);
        if condition == ValueCondition::Ended {
            return SwitchPermission::Now;
        }
        let mut rows = self.instances_of(&consumer.name).enumerate();
        let Some((index, (_, row))) = rows.find(|(_, (name, _))| *name == instance) else {
            return SwitchPermission::WithTurn;
        };
        if row.status.may_restart() {
            return SwitchPermission::Now;
        }
        let mut fleet = self.fleet_of(consumer, self.now());
        let before = fleet.instances[index];
        request_turn(&mut fleet, index, condition);
        if fleet.instances[index] == before { SwitchPermission::Later } else { SwitchPermission::WithTurn }
    }

    /// The new versions that have to be tested before [`TakeTurn`] is proposed, because it may earn a restart with them.
    #[must_use]
    pub fn logins_to_test_before_turn(&self, turn: &TakeTurn, now: Time) -> Vec<&Version> {
        let instance = turn.instance.as_str();
        let Some(consumer) = self.consumers().get(&turn.consumer) else { return Vec::new() };
        if !self.has_restart_budget() {
            return Vec::new();
        }
        let condition = self.condition_of_old_values(consumer, instance, turn.revision);
        let is_proposed =
            self.turn_from_budget(consumer, instance, turn.revision) == SwitchPermission::WithTurn;
        if condition != ValueCondition::Working || !is_proposed {
            return Vec::new();
        }
        self.credentials_awaiting_receipt(consumer, instance)
            .filter_map(|it| self.new_login_to_test(&it.name, now))
            .collect()
    }

    pub(in crate::feed) fn take_turn_from_budget(
        &mut self,
        turn: &TakeTurn,
        actor: &Actor,
    ) -> CommandOutcome {
        let TakeTurn { consumer, instance, revision } = turn.clone();
        let condition = self.condition_of_old_values(self.require_consumer(&consumer)?, &instance, revision);
        let key = (consumer.clone(), instance.clone());
        if !self.instances().contains(&key) {
            let reader = ReportInstance { consumer, instance, credentials: Vec::new() };
            ConnectInstance {
                reader,
                connection: InstanceConnection::Unobserved,
                program: 0,
                replays_feed: false,
            }
            .apply(self, actor)?;
        }
        self.update_instance(&key, |fleet, index| request_turn(fleet, index, condition));
        Ok(CommandEffect::Changed)
    }

    /// Treats a receipt as a report that the instance serves or is down. Must be called after the receipt was recorded.
    pub(in crate::feed) fn infer_state_from_receipt(
        &mut self,
        name: &ConsumerName,
        instance: &str,
        receipt: &Receipt,
    ) {
        if !self.has_restart_budget() {
            return;
        }
        let key = (name.clone(), instance.to_owned());
        let has_blocker = |row: &RunningInstance| row.status.program == 0 && !row.problem.is_empty();
        if *receipt == Receipt::Enforced && self.instances().get(&key).is_some_and(has_blocker) {
            self.feed.instances.update(&key, |row| row.problem.clear());
        }
        let row = self.instances().get(&key).filter(|row| row.status.program == 0);
        let Some((consumer, row)) = self.consumers().get(name).zip(row) else { return };
        let state = match receipt {
            Receipt::Failed { .. } => InstanceState::Down,
            Receipt::Enforced if self.is_up_to_date(consumer, instance, row) => InstanceState::Serving,
            Receipt::Enforced | Receipt::Received | Receipt::Undelivered { .. } | Receipt::Gone { .. } => {
                return;
            }
        };
        self.update_instance(&key, |fleet, index| {
            let InstanceStatus { sequence, connection, .. } = fleet.instances[index];
            // `report` ignores a closed connection, but a receipt is sent only once and must count even between two streams.
            fleet.instances[index].connection = InstanceConnection::Polling;
            fleet.report(
                index,
                StateReport { sequence, state, wants_restart: false },
                ValueCondition::Working,
            );
            fleet.instances[index].connection = connection;
        });
    }

    /// An instance with nothing to acknowledge sends nothing, so it counts as serving if it has enforced all earlier events.
    pub(super) fn inferred_status(
        &self,
        consumer: &Consumer,
        instance: &str,
        row: &RunningInstance,
    ) -> InstanceStatus {
        let is_unknown = row.status.program == 0 && row.status.state == InstanceState::Unknown;
        if is_unknown && self.is_up_to_date(consumer, instance, row) {
            InstanceStatus { state: InstanceState::Serving, is_waiting: false, ..row.status }
        } else {
            row.status
        }
    }

    fn is_up_to_date(&self, consumer: &Consumer, instance: &str, row: &RunningInstance) -> bool {
        let is_unenforced = |revision: u64| {
            self.version_in_event(revision).is_some_and(|(credential, _)| row.follows(&credential.name))
                && !consumer.is_enforced_by(instance, revision)
        };
        // It may never receive the events from before it joined, unless a rotation waits for them.
        let recent = self.outstanding_events(consumer).filter(|event| event.at >= row.status.joined);
        let mut followed = row.credentials.iter().filter_map(|name| self.credentials().get(name));
        self.credentials_awaiting_receipt(consumer, instance).next().is_none()
            && !recent.map(|event| event.revision).any(is_unenforced)
            && followed
                .all(|credential| self.has_readable_version(credential) || self.has_key_ring(credential))
            && consumer.failures().all(|(name, _)| name != instance)
    }

    /// The credentials whose rotations wait for a receipt of this instance.
    fn credentials_awaiting_receipt<'a>(
        &'a self,
        consumer: &'a Consumer,
        instance: &'a str,
    ) -> impl Iterator<Item = &'a Credential> {
        let waiting = self.rollouts_of(consumer).filter(move |rotation| {
            self.awaited_revision(rotation, consumer).is_some_and(|revision| {
                !consumer.is_enforced_by(instance, revision)
                    && self.follows_event(consumer, instance, revision)
            })
        });
        waiting.filter_map(|rotation| self.credentials().get(&rotation.credential))
    }

    /// The condition of the values that an instance wants to give up. After a snapshot, `revision` may be that of an
    /// unrelated event, so it decides only if no rotation waits for the instance.
    fn condition_of_old_values(&self, consumer: &Consumer, instance: &str, revision: u64) -> ValueCondition {
        let condition = |credential: &Credential| {
            let current_key = if self.has_key_ring(credential) { credential.current } else { None };
            // The rotation has ended without this instance, whose key may have been retired.
            if current_key.is_some() && credential.rotation.is_none() {
                return ValueCondition::AboutToExpire;
            }
            // It is not known which of these versions the instance holds, so the best condition counts.
            let held = self.old_versions(credential).chain(current_key);
            held.map(|number| self.condition_of(&credential.name, number))
                .min()
                .unwrap_or(ValueCondition::Ended)
        };
        let worst = self.credentials_awaiting_receipt(consumer, instance).map(condition).max();
        let mut awaiting = self.credentials_awaiting_receipt(consumer, instance);
        if worst == Some(ValueCondition::Working) && awaiting.any(|it| self.has_failed_new_login(&it.name)) {
            return ValueCondition::SuccessorUnseen;
        }
        worst
            .or_else(|| Some(condition(self.version_in_event(revision)?.0)))
            .unwrap_or(ValueCondition::Working)
    }
}

impl Consumer {
    /// Whether this instance has enforced an event, or the consumer as a whole has settled it.
    pub(crate) fn is_enforced_by(&self, instance: &str, revision: u64) -> bool {
        self.has_settled(revision)
            || self.instance_enforced.get(instance).is_some_and(|it| it.contains(revision))
    }
}

fn request_turn(fleet: &mut InstanceFleet, index: usize, condition: ValueCondition) {
    let InstanceStatus { sequence, state, connection, .. } = fleet.instances[index];
    if connection == InstanceConnection::Unobserved {
        // The other instances of such a client are unknown until they request a turn, so none counts as missing.
        fleet.minimum = 0;
    }
    let state = if state == InstanceState::Down { state } else { InstanceState::Serving };
    fleet.report(index, StateReport { sequence, state, wants_restart: true }, condition);
}
