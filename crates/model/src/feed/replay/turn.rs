//! The rules for rolling restarts at feature levels 3 to 5. They are frozen, and only serve clusters and logs below
//! level 6.
//!
//! - Turns apply only while the old version still works. Otherwise every instance switches at once, except to a version
//!   that an abort has withdrawn, or that was revoked during its rollout.
//! - One instance in [`caps::INSTANCES_PER_TURN`] may hold a turn, and at least one may. The turn ends when the instance
//!   reports that it enforces the event.
//! - The rollout halts if an instance fails on the new version, exceeds [`caps::TURN_TIMEOUT`], or is declared but not
//!   running. A failure on an earlier version counts too, if it happened in this rotation or the instance still runs.
//! - A halt is ignored when the old version is about to expire, because waiting would then stop every instance.
//! - An unknown instance that enforces the event without a turn has just started. It replaces one failed or stuck
//!   instance, which ends that halt.
//!
//! Halts exist from feature level 4 on, and the rules about other versions and missing instances from level 5 on.

use crate::{
    State, caps,
    feed::{
        event::EventKind,
        failure::InstanceFailure,
        receipt::{ConsumerAck, Receipt},
        rollout::{HaltCause, HaltingInstance},
        turn::{SwitchPermission, TakeTurn, Turn},
    },
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    process::rotation::{Rotation, RotationStage},
    resource::{consumer::Consumer, credential::Version},
    time::Time,
};

impl Turn {
    fn is_overdue(&self, now: Time) -> bool {
        now.since(self.since) > caps::TURN_TIMEOUT
    }
}

impl State {
    pub(in crate::feed) fn take_turn_below_level_6(&mut self, command: &TakeTurn) -> CommandOutcome {
        let mut consumer = self.require_consumer(&command.consumer)?.clone();
        consumer.turns.retain(|_, turn| self.is_turn_held(turn) || self.is_interrupted(turn.revision));
        consumer
            .turns
            .insert(command.instance.clone(), Turn { revision: command.revision, since: self.now() });
        self.write_consumer_progress(consumer);
        Ok(CommandEffect::Changed)
    }

    pub(in crate::feed) fn switch_permission_below_level_6(
        &self,
        consumer: &Consumer,
        instance: &str,
        revision: u64,
    ) -> SwitchPermission {
        let is_for_event = |turn: &Turn| turn.revision == revision;
        if !self.is_in_overlap(revision) || consumer.turns.get(instance).is_some_and(is_for_event) {
            return SwitchPermission::Now;
        }
        let has_other_failure = consumer
            .failures()
            .any(|(name, failure)| name != instance && self.halts(consumer, name, failure, revision));
        let has_overdue_turn = self.level() >= Level::FOURTH
            && consumer.turns.values().any(|turn| is_for_event(turn) && turn.is_overdue(self.now()));
        // Clients of earlier releases are not known to be running.
        let lacks_peer = self.instances().contains(&(consumer.name.clone(), instance.to_owned()))
            && self.failure_of(consumer, instance, revision).is_none()
            && self.waits_for_missing_instance(consumer, revision);
        let is_halted = has_other_failure
            || has_overdue_turn
            || lacks_peer
            || self.waits_for_stopped_instance(consumer, instance, revision);
        if is_halted && self.replaces_expiring_version(revision) {
            return SwitchPermission::Now;
        }
        let is_other = |(name, turn): &(&String, &Turn)| *name != instance && self.is_turn_held(turn);
        let others = consumer.turns.iter().filter(is_other).count();
        let max_turns = self.instance_count(consumer) / caps::INSTANCES_PER_TURN;
        let is_free = others < usize::try_from(max_turns.max(1)).unwrap_or(usize::MAX);
        if is_free && !is_halted { SwitchPermission::WithTurn } else { SwitchPermission::Later }
    }

    /// The instances of required consumers that keep the others from switching to a rotation's new version.
    pub(in crate::feed) fn halting_instances_below_level_6<'a>(
        &'a self,
        rotation: &'a Rotation,
        now: Time,
    ) -> impl Iterator<Item = HaltingInstance<'a>> {
        // Rollouts halt from level 4 on.
        let announced = rotation
            .published_revision
            .filter(|revision| self.level() >= Level::FOURTH && self.is_in_overlap(*revision));
        self.awaited_consumers(rotation).flat_map(move |consumer| {
            let failures = consumer.failures().filter(move |(name, failure)| {
                announced.is_some_and(|revision| self.halts(consumer, name, failure, revision))
            });
            let failed = failures.map(move |(name, failure)| HaltingInstance {
                consumer,
                name,
                since: failure.at,
                cause: HaltCause::Failed(&failure.detail),
            });
            let turns = consumer.turns.iter().filter(move |(name, turn)| {
                Some(turn.revision) == announced
                    && turn.is_overdue(now)
                    && !self.is_interrupted(turn.revision)
                    && self.failure_of(consumer, name, turn.revision).is_none()
            });
            let is_missing =
                announced.is_some_and(|revision| self.waits_for_missing_instance(consumer, revision));
            let since = rotation.last_entry_at();
            let missing = is_missing.then_some(HaltingInstance {
                consumer,
                name: "",
                since,
                cause: HaltCause::Missing,
            });
            failed
                .chain(turns.map(move |(name, turn)| HaltingInstance {
                    consumer,
                    name,
                    since: turn.since.plus(caps::TURN_TIMEOUT),
                    cause: HaltCause::Overdue,
                }))
                .chain(missing)
        })
    }

    /// Applies a receipt to the rollouts of the `announced` events. Call it before the receipt itself is recorded.
    pub(in crate::feed) fn update_rollout_below_level_6(
        &self,
        consumer: &mut Consumer,
        ack: &ConsumerAck,
        instance: &str,
        announced: impl Iterator<Item = u64>,
    ) {
        let is_acknowledged =
            |revision: u64| ack.ranges.iter().any(|(first, last)| (*first..=*last).contains(&revision));
        // Failed instances are tracked from level 4 on.
        let is_rolling_out = |revision: &u64| self.level() >= Level::FOURTH && self.is_in_overlap(*revision);
        let consumer_name = consumer.name.clone();
        let is_running = |name: &str| self.instances().contains(&(consumer_name.clone(), name.to_owned()));
        // A failure is kept for as long as it can halt this rollout or the next one.
        consumer.retain_failures(|name, failure| {
            is_rolling_out(&failure.revision)
                || self.is_still_rotating(failure.revision)
                || (self.version_in_event(failure.revision).is_some() && is_running(name))
        });
        // The replacement of a revoked value has no rollout, but an instance that fails on it must halt the next one.
        if let (Receipt::Failed { detail }, Some(&(_, revision))) = (&ack.receipt, ack.ranges.last())
            && self.announces_current_version(revision)
            && !is_rolling_out(&revision)
            && is_running(instance)
        {
            self.record_failure(consumer, instance, (revision, self.now()), detail);
        }
        // A range also spans the events of other consumers.
        let is_own = |revision: &u64| {
            is_acknowledged(*revision) && !self.is_about_unsubscribed_credential(consumer, *revision)
        };
        let rolling_out = Vec::from_iter(announced.filter(is_own).filter(is_rolling_out));
        for &revision in &rolling_out {
            let has_enforced =
                consumer.instance_enforced.get(instance).is_some_and(|enforced| enforced.contains(revision));
            let failed_at = self.failure_of(consumer, instance, revision).map(|failure| failure.at);
            let has_failed = consumer.failures().any(|(name, _)| name == instance);
            let took_part = has_enforced || consumer.turns.contains_key(instance) || has_failed;
            if let Receipt::Failed { detail } = &ack.receipt
                && consumer.instance_failures.len() < caps::MAX_INSTANCES
            {
                self.record_failure(consumer, instance, (revision, failed_at.unwrap_or(self.now())), detail);
            } else if ack.receipt == Receipt::Enforced && !took_part && !self.is_interrupted(revision) {
                // After an abort, the instances that never switched need no turn either.
                let is_rollback = self
                    .events()
                    .get(&revision)
                    .is_some_and(|event| event.kind == EventKind::CredentialRestored);
                let is_replaced = |failure: &InstanceFailure| {
                    failure.revision == revision || (!is_rollback && self.precedes(failure, revision))
                };
                self.replace_stuck_instance(consumer, revision, is_replaced, |turn| {
                    !is_rollback || turn.is_overdue(self.now())
                });
            }
        }
        if ack.receipt == Receipt::Enforced {
            consumer.turns.retain(|name, turn| name != instance || !self.ends_turn(turn, is_acknowledged));
            let newest = ack.ranges.last().map(|(_, last)| last);
            let replacement = newest.filter(|revision| self.announces_current_version(**revision));
            consumer.retain_failures(|name, failure| {
                let is_past = is_acknowledged(failure.revision)
                    || rolling_out.iter().chain(replacement).any(|it| self.precedes(failure, *it));
                name != instance || !is_past
            });
        }
    }

    /// Clears one failed or stuck instance. An instance that switches without a turn has just started, so it replaces
    /// one that failed or died. Only turns for which `may_be_dead` returns true are released.
    fn replace_stuck_instance(
        &self,
        consumer: &mut Consumer,
        revision: u64,
        halts: impl Fn(&InstanceFailure) -> bool,
        may_be_dead: impl Fn(&Turn) -> bool,
    ) {
        let failed = consumer.failures().filter(|(_, failure)| halts(failure));
        let switching =
            consumer.turns.iter().filter(|(_, turn)| turn.revision == revision && may_be_dead(turn));
        let stuck = failed.map(|(name, _)| name).chain(switching.map(|(name, _)| name)).next().cloned();
        if let Some(name) = stuck {
            self.clear_failure(consumer, &name, revision);
            consumer.turns.remove(&name);
        }
    }

    /// Whether a failure halts the rollout of an event. One on an earlier version does so if it happened during this
    /// rotation, or if the instance is still there.
    fn halts(&self, consumer: &Consumer, instance: &str, failure: &InstanceFailure, revision: u64) -> bool {
        let open = self
            .version_in_event(revision)
            .and_then(|(credential, _)| self.rotations().get(&credential.rotation?));
        self.precedes(failure, revision)
            && (failure.revision == revision
                || open.is_some_and(|rotation| rotation.started <= failure.at)
                || self.instances().contains(&(consumer.name.clone(), instance.to_owned())))
    }

    /// Whether a failure is about this event or, from feature level 5 on, about an earlier one of its credential.
    fn precedes(&self, failure: &InstanceFailure, revision: u64) -> bool {
        failure.revision == revision || self.is_earlier_event_of_credential(failure.revision, revision)
    }

    /// Whether `earlier` comes before `later`, and both are known to be about the same credential.
    pub(super) fn is_earlier_event_of_credential(&self, earlier: u64, later: u64) -> bool {
        let credential = |revision| self.version_in_event(revision).map(|(credential, _)| &credential.name);
        earlier < later && credential(later).is_some_and(|name| credential(earlier) == Some(name))
    }

    fn announces_current_version(&self, revision: u64) -> bool {
        self.version_in_event(revision).is_some_and(|(credential, number)| credential.current == Some(number))
    }

    fn is_still_rotating(&self, revision: u64) -> bool {
        self.version_in_event(revision).is_some_and(|(credential, _)| credential.rotation.is_some())
    }

    /// Whether running instances have yet to switch while a declared one is not there. The rotation waits for it anyway.
    fn waits_for_missing_instance(&self, consumer: &Consumer, revision: u64) -> bool {
        let awaited = self.awaited_instances(consumer, revision);
        self.level() >= Level::FIFTH
            && consumer.required
            && awaited.missing > 0
            && !awaited.running.is_empty()
    }

    /// Whether the instances that do not switch to the event's version are going to fail anyway.
    fn replaces_expiring_version(&self, revision: u64) -> bool {
        let mut replaced = self.versions_replaced_by(revision).peekable();
        replaced.peek().is_some() && replaced.all(|version| version.is_about_to_expire(self.now()))
    }

    /// Whether the next rotation has taken over the event's rollout, and has not published its version, or was aborted.
    fn is_overtaken(&self, revision: u64) -> bool {
        self.version_in_event(revision).is_some_and(|(credential, number)| {
            let open = credential.rotation.and_then(|id| self.rotations().get(&id));
            let still_works = |old: &Version| match old.times.expires {
                Some(expires) => expires > self.now(),
                None => open.is_some(),
            };
            credential.current == Some(number)
                && open.is_none_or(|open| open.from == Some(number))
                && self.versions_replaced_by(revision).any(|old| old.number < number && still_works(old))
        })
    }

    /// Below feature level 4 a turn expires. From then on it is held for as long as the old version works.
    pub(super) fn is_turn_held(&self, turn: &Turn) -> bool {
        if self.level() < Level::FOURTH {
            !turn.is_overdue(self.now())
        } else {
            self.is_in_overlap(turn.revision) && !self.is_interrupted(turn.revision)
        }
    }

    /// Whether the previous version still works while the event's version is rolled out.
    fn is_in_overlap(&self, revision: u64) -> bool {
        if self.is_ring_rollout(revision) || self.is_overtaken(revision) {
            return true;
        }
        let mut announced = self.announced.iter().filter_map(|id| self.rotations().get(id));
        let Some(rotation) = announced.find(|rotation| rotation.published_revision == Some(revision)) else {
            return false;
        };
        self.credentials()
            .get(&rotation.credential)
            .is_some_and(|credential| credential.strategy.has_overlap())
            && matches!(rotation.stage, RotationStage::Drain | RotationStage::Quarantined)
    }
}
