//! Tracks the running instances of a consumer, which decide when the consumer has enforced an event.
//!
//! - An event is enforced once every running instance that follows its credential has enforced it, and at least the
//!   expected number of instances have. That is the declared number less the departed ones, and at least one.
//! - An instance that shuts down cleanly counts as departed until a new one fills its vacancy.
//! - An instance that is not reported in time expires. It may have crashed, so it is still expected.
//! - If the expiry timer fires late, the cluster was unavailable, so the instance is renewed instead.
//!
//! Running instances are tracked from feature level 4 on. For waived events, only receipts count.
//! [The restart budget](super::budget) decides whether an instance may expire. It is then remembered as
//! [lost](super::lost_instance).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    feed::{
        budget::{InstanceConnection, InstanceFleet, InstanceStatus},
        event::EventSubject,
        rollout::commands::ConnectInstance,
    },
    hooks::{self, CoreEvent},
    level::Level,
    name::{ConsumerName, CredentialName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::consumer::Consumer,
    state::Timer,
    stored,
    table::Row,
    time::Time,
};

pub(crate) type InstanceKey = (ConsumerName, String);

/// An instance that is connected to the feed, or was a short time ago.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningInstance {
    /// When the instance counts as gone, unless it is reported again.
    pub expires: Time,
    /// The credentials that the instance follows. Empty means all of its consumer's.
    pub credentials: Vec<CredentialName>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub status: InstanceStatus,
    /// The version of each credential that it has reported to hold.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub versions: BTreeMap<CredentialName, u32>,
    /// Why it is down, or has not enforced its events yet, in its own words.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub problem: String,
    /// Whether its program listens on a socket. A new replica of that program then has to do so before it serves.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub listens: bool,
    /// The events of open rotations that it has acknowledged without a check.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unchecked_revisions: BTreeSet<u64>,
    /// Whether it has taken the place of [a lost instance](super::lost_instance).
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_replacement: bool,
}

impl RunningInstance {
    #[must_use]
    pub fn follows(&self, credential: &CredentialName) -> bool {
        self.credentials.is_empty() || self.credentials.contains(credential)
    }
}

impl Row for RunningInstance {
    type Key = InstanceKey;
    const TAG: u8 = 180;
    const SINCE: Level = Level::FOURTH;
}

/// A node reports that an instance is connected to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportInstance {
    pub consumer: ConsumerName,
    pub instance: String,
    /// See [`RunningInstance::credentials`].
    pub credentials: Vec<CredentialName>,
}

/// An instance has shut down cleanly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveInstance {
    pub consumer: ConsumerName,
    pub instance: String,
}

/// The instances that have yet to enforce an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AwaitedInstances<'a> {
    /// Running instances that have not enforced it.
    pub running: Vec<&'a str>,
    /// How many more instances the consumer declares that are not connected.
    pub missing: usize,
}

impl Apply for ReportInstance {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    /// Not audited, because the report repeats for as long as the instance is connected.
    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        if !state.has_restart_budget() {
            return state.report_instance_below_level_6(self);
        }
        let connection = InstanceConnection::Polling;
        ConnectInstance { reader: self.clone(), connection, program: 0, replays_feed: false }
            .apply(state, actor)
    }
}

impl Apply for RemoveInstance {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    fn detail(&self) -> String {
        format!("instance {}", self.instance)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check_instance_name(&self.instance)?;
        state.require_consumer(&self.consumer)?;
        let key = (self.consumer.clone(), self.instance.clone());
        let was_lost = state.forget_lost_instance(&key);
        if state.instances().get(&key).is_none_or(|row| row.status.has_exited()) {
            if !was_lost {
                return Ok(CommandEffect::Unchanged);
            }
            hooks::announce(state, CoreEvent::ConsumerProgressed);
            return Ok(CommandEffect::Changed);
        }
        if state.has_restart_budget() {
            state.update_instance(&key, InstanceFleet::leave);
        } else {
            state.drop_instance(&key);
        }
        let mut consumer = state.require_consumer(&self.consumer)?.clone();
        let running = state.running_instances(&self.consumer).count();
        consumer.departed = consumer.departed.saturating_add(1).min(consumer.vacancies(running));
        consumer.instance_enforced.remove(&self.instance);
        consumer.turns.remove(&self.instance);
        state.recount_instances(consumer);
        Ok(CommandEffect::Changed)
    }
}

pub(super) fn check_instance_name(instance: &str) -> Result<(), Refusal> {
    check::required_text("instance", instance, Code::TextRequired)?;
    check::max_length("instance", instance, caps::INSTANCE_BYTES)
}

impl Consumer {
    /// How many instances must enforce an event, even if fewer are connected.
    pub(super) fn expected_instances(&self) -> usize {
        usize::try_from(self.instances.saturating_sub(self.departed).max(1)).unwrap_or(usize::MAX)
    }

    /// Whether the expected number of instances have enforced an event, regardless of which ones are running now.
    pub(super) fn has_expected_receipts(&self, revision: u64) -> bool {
        let enforced = self.instance_enforced.values().filter(|enforced| enforced.contains(revision));
        enforced.count() >= self.expected_instances()
    }

    /// How many of the declared instances are not running.
    pub(super) fn vacancies(&self, running: usize) -> u32 {
        self.instances.saturating_sub(u32::try_from(running).unwrap_or(u32::MAX))
    }
}

impl State {
    /// The names of a consumer's running instances, in order.
    pub fn running_instances<'a>(
        &'a self,
        consumer: &ConsumerName,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        self.instances_of(consumer).filter(|(_, row)| row.is_running()).map(|(name, _)| name)
    }

    /// A consumer's instances in the order of their names, including those that have exited and are expected back.
    pub fn instances_of<'a>(
        &'a self,
        consumer: &ConsumerName,
    ) -> impl Iterator<Item = (&'a str, &'a RunningInstance)> + use<'a> {
        let consumer = consumer.clone();
        let instances = self.instances().range((consumer.clone(), String::new())..);
        instances
            .take_while(move |((owner, _), _)| *owner == consumer)
            .map(|((_, name), row)| (name.as_str(), row))
    }

    /// The number of instances that a consumer declares or runs, whichever is greater.
    #[must_use]
    pub fn instance_count(&self, consumer: &Consumer) -> u32 {
        let running = self.running_instances(&consumer.name).count();
        consumer.instances.max(u32::try_from(running).unwrap_or(u32::MAX))
    }

    /// Whether a connected instance is due to be reported again.
    #[must_use]
    pub fn needs_instance_report(&self, report: &ReportInstance, now: Time) -> bool {
        if self.level() < Level::FOURTH {
            return false;
        }
        let Some(instance) = self.instances().get(&(report.consumer.clone(), report.instance.clone())) else {
            return true;
        };
        // The last report was `INSTANCE_TTL` before `expires`, so this compares its age with the report interval.
        let is_due = instance.expires.plus(caps::INSTANCE_REPORT_INTERVAL) <= now.plus(caps::INSTANCE_TTL);
        is_due || instance.credentials != report.credentials || self.is_recorded_as_absent(instance, now)
    }

    fn is_recorded_as_absent(&self, instance: &RunningInstance, now: Time) -> bool {
        if !self.has_restart_budget() {
            return false;
        }
        instance.status.is_gone(now) || !instance.is_running()
    }

    #[must_use]
    pub fn awaited_instances<'a>(&'a self, consumer: &Consumer, revision: u64) -> AwaitedInstances<'a> {
        if consumer.has_settled(revision) {
            return AwaitedInstances::default();
        }
        let has_enforced = |name: &str| {
            consumer.instance_enforced.get(name).is_some_and(|enforced| enforced.contains(revision))
        };
        let is_awaited = |name: &&str| !has_enforced(name) && self.follows_event(consumer, name, revision);
        let running: Vec<&str> = self.running_instances(&consumer.name).filter(is_awaited).collect();
        let enforced =
            consumer.instance_enforced.values().filter(|enforced| enforced.contains(revision)).count();
        let missing = consumer.expected_instances().saturating_sub(enforced + running.len());
        AwaitedInstances { running, missing }
    }

    /// Whether an event concerns a running instance, which may follow only some of its consumer's credentials.
    pub(super) fn follows_event(&self, consumer: &Consumer, instance: &str, revision: u64) -> bool {
        let subject = self.events().get(&revision).map(|event| &event.about);
        let Some(EventSubject::Version { credential, .. }) = subject else { return true };
        let running = self.instances().get(&(consumer.name.clone(), instance.to_owned()));
        running.is_none_or(|instance| instance.follows(credential))
    }

    /// Whether the receipt of `instance` alone settles an event for its consumer.
    pub(super) fn is_only_instance(&self, consumer: &Consumer, instance: &str) -> bool {
        consumer.expected_instances() == 1
            && self.running_instances(&consumer.name).all(|name| name == instance)
    }

    /// Marks each of `revisions` as enforced by the consumer if no instance is still awaited for it.
    pub(super) fn mark_enforced_if_complete(
        &self,
        consumer: &mut Consumer,
        revisions: impl Iterator<Item = u64>,
    ) {
        if self.level() < Level::FOURTH {
            return consumer.mark_enforced_below_level_4(revisions);
        }
        for revision in revisions {
            let is_complete = if consumer.waived.contains(&revision) {
                consumer.has_expected_receipts(revision)
            } else {
                self.awaited_instances(consumer, revision) == AwaitedInstances::default()
            };
            if is_complete {
                consumer.enforced.insert_range(revision, revision);
            }
        }
    }

    /// Stores a consumer that may now expect fewer instances, and resumes the rotations that were waiting for them.
    pub(crate) fn recount_instances(&mut self, mut consumer: Consumer) {
        if !consumer.instance_enforced.is_empty() {
            self.recount_receipts(&mut consumer);
        }
        self.write_consumer_progress(consumer);
        hooks::announce(self, CoreEvent::ConsumersChanged);
    }

    /// Completes the events for which no instance is awaited any more.
    fn recount_receipts(&self, consumer: &mut Consumer) {
        if self.level() < Level::FOURTH {
            return;
        }
        let announced = self.awaited_announcements();
        let outstanding: Vec<u64> = self.outstanding_events(consumer).map(|event| event.revision).collect();
        let revisions = announced.iter().map(|(revision, ..)| *revision).chain(outstanding);
        let revisions = revisions.chain(self.missed_revocations_of(consumer));
        self.mark_enforced_if_complete(consumer, revisions);
        self.advance_cursors(consumer, &announced);
    }

    /// Expires an instance that was not reported in time. It may have crashed, so it is still expected, unlike one that
    /// shut down cleanly.
    pub(crate) fn expire_instance(&mut self, key: &InstanceKey) {
        let Some(RunningInstance { expires, credentials, .. }) = self.instances().get(key).cloned() else {
            return;
        };
        // A late timer means that the cluster was unavailable, so the instance could not have connected.
        if self.now().since(expires) > caps::JOB_TIMER_LATE {
            return self.refresh_instance(key.clone(), credentials);
        }
        if !self.has_restart_budget() {
            return self.expire_instance_below_level_6(key);
        }
        self.expire_unless_needed(key);
    }

    pub(crate) fn drop_instances_of(&mut self, consumer: &ConsumerName) {
        for name in self.instances_of(consumer).map(|(name, _)| name.to_owned()).collect::<Vec<_>>() {
            self.drop_instance(&(consumer.clone(), name));
        }
    }

    pub(super) fn refresh_instance(&mut self, key: InstanceKey, credentials: Vec<CredentialName>) {
        let old = self.instances().get(&key).cloned().unwrap_or_default();
        let instance = RunningInstance { expires: self.now().plus(caps::INSTANCE_TTL), credentials, ..old };
        self.write_with_timer(Timer::Instance(key.clone()), |state| state.feed.instances.put(key, instance));
    }

    pub(super) fn drop_instance(&mut self, key: &InstanceKey) {
        self.write_with_timer(Timer::Instance(key.clone()), |state| state.feed.instances.remove(key));
    }
}
