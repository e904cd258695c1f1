//! The commands that record the connections and states of instances.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse, truncate_str},
    caps,
    feed::{
        budget::{InstanceConnection, InstanceState, InstanceStatus, SHORT_RUN, StateReport, ValueCondition},
        instance::{InstanceKey, ReportInstance, RunningInstance, check_instance_name},
        unnamed_streams::{UnnamedReader, UnnamedStreamReport, UnnamedUse},
    },
    hooks::{self, CoreEvent},
    level::Level,
    name::{ConsumerName, CredentialName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::credential::Version,
    stored,
    time::Time,
};

/// An instance has opened a stream of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectInstance {
    pub reader: ReportInstance,
    pub connection: InstanceConnection,
    /// See [`InstanceStatus::program`].
    pub program: u32,
    /// Whether it reads the feed from the beginning, as a new process does.
    pub replays_feed: bool,
}

/// A node reports on many of its connections at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmConnections {
    /// Each instance with its connection, and whether that is still open.
    pub connections: BTreeMap<ConsumerName, Vec<(String, InstanceConnection, bool)>>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unnamed_streams: Vec<UnnamedStreamReport>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unnamed_readers: Vec<UnnamedReader>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unnamed_uses: Vec<UnnamedUse>,
}

/// An instance reports its state, and may ask to restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportInstanceState {
    pub consumer: ConsumerName,
    pub instance: String,
    pub report: StateReport,
    /// This field and the next two are described at [`RunningInstance`].
    pub versions: BTreeMap<CredentialName, u32>,
    pub problem: String,
    pub listens: bool,
}

/// A person declares that the instances that are not connected will not come back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgetInstances {
    pub consumer: ConsumerName,
    pub reason: String,
}

impl Apply for ConnectInstance {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        self.reader.object()
    }

    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let ReportInstance { consumer, instance, credentials } = &self.reader;
        check_instance_name(instance)?;
        check::max_count("credentials", credentials.len(), caps::MAX_INSTANCE_CREDENTIALS)?;
        let (key, now) = ((consumer.clone(), instance.clone()), state.now());
        state.keep_displaced_instance(&key, self.program)?;
        state.add_instance(&key)?;
        let has_receipts = state.require_consumer(consumer)?.instance_enforced.contains_key(instance);
        state.feed.instances.update(&key, |row| {
            row.credentials.clone_from(credentials);
            // `listens` describes a program, so it does not carry over to another one.
            row.listens &= row.status.program == self.program;
            if self.program == 0 {
                row.versions.clear();
                // The receipts came from an earlier process with this name, and do not show that this one serves.
                if self.replays_feed && has_receipts {
                    (row.status.state, row.status.since) = (InstanceState::Starting, now);
                }
            }
        });
        state.update_instance(&key, |fleet, index| {
            let status = fleet.instances[index];
            // Each poll is a request of its own, but not a new connection.
            if status.connection == self.connection && !status.is_gone(fleet.now) {
                fleet.confirm(index, self.connection, true);
            } else {
                fleet.connect(index, self.connection, self.program);
            }
        });
        // The instance may fill the vacancy that a departed one has left.
        let running = state.running_instances(consumer).count();
        state.update_consumer_progress(consumer, |it| it.departed = it.departed.min(it.vacancies(running)));
        if !self.replays_feed {
            state.restore_receipts_of_lost_instance(&key, self.program);
        }
        state.replace_lost_instances(consumer);
        hooks::announce(state, CoreEvent::InstancesChanged);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ConfirmConnections {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("{} consumers", self.connections.len())
    }

    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        for (consumer, connections) in &self.connections {
            state.update_fleet(consumer, |fleet, names| {
                for (name, connection, is_open) in connections {
                    if let Ok(index) = names.binary_search(name) {
                        fleet.confirm(index, *connection, *is_open);
                    }
                }
            });
        }
        for reader in &self.unnamed_readers {
            state.record_unnamed_reader(reader);
        }
        for used in &self.unnamed_uses {
            state.record_unnamed_use(used);
        }
        // These come last, because a stream that has just closed is still among the readers.
        for report in &self.unnamed_streams {
            state.record_unnamed_streams(report);
        }
        let has_lost_reader = self.connections.keys().any(|name| {
            state.consumers().get(name).is_some_and(|it| it.unnamed_streams.has_lost_reader(state.now()))
        });
        let has_unnamed_news = !self.unnamed_streams.is_empty()
            || !self.unnamed_readers.is_empty()
            || !self.unnamed_uses.is_empty();
        if has_lost_reader || has_unnamed_news {
            hooks::announce(state, CoreEvent::ConsumerProgressed);
        }
        Ok(CommandEffect::Changed)
    }
}

impl ReportInstanceState {
    /// Whether it changes anything. Most reports repeat the last one, and need no log entry.
    #[must_use]
    pub fn is_news(&self, state: &State) -> bool {
        let Some(consumer) = state.consumers().get(&self.consumer) else { return false };
        let mut rows = state.instances_of(&self.consumer).enumerate();
        let Some((index, (_, row))) = rows.find(|(_, (name, _))| *name == self.instance) else {
            return false;
        };
        let mut fleet = state.fleet_of(consumer, state.now());
        if !fleet.accepts(index, self.report) {
            return false;
        }
        fleet.report(index, self.report, self.condition(state));
        let mut updated = RunningInstance { status: fleet.instances[index], ..row.clone() };
        self.copy_details_to(&mut updated);
        updated != *row
    }

    /// The worst condition among the values that the instance holds.
    #[must_use]
    pub fn condition(&self, state: &State) -> ValueCondition {
        let conditions = self.versions.iter().map(|(name, number)| state.condition_of(name, *number));
        let worst = conditions.max().unwrap_or(ValueCondition::Working);
        if worst == ValueCondition::Working
            && self.report.wants_restart
            && (state.awaits_replica_session((&self.consumer, self.instance.as_str()), &self.versions)
                || self.outdated_credentials(state).any(|name| state.has_failed_new_login(name)))
        {
            return ValueCondition::SuccessorUnseen;
        }
        worst
    }

    /// The new versions that have to be tested before this report is proposed, because it may earn a restart with them.
    /// That is possible even while no turn is free, because another instance's report can be committed first.
    #[must_use]
    pub fn logins_to_test<'a>(&self, state: &'a State, now: Time) -> Vec<&'a Version> {
        let may_earn_restart = self.report.wants_restart
            && self.condition(state) == ValueCondition::Working
            && self.is_news(state);
        if !may_earn_restart {
            return Vec::new();
        }
        self.outdated_credentials(state).filter_map(|name| state.new_login_to_test(name, now)).collect()
    }

    fn outdated_credentials<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a CredentialName> {
        self.versions.iter().filter_map(move |(name, number)| {
            (state.credentials().get(name)?.current != Some(*number)).then_some(name)
        })
    }

    fn copy_details_to(&self, row: &mut RunningInstance) {
        row.versions.clone_from(&self.versions);
        row.problem = truncate_str(&self.problem, caps::PLACE_BYTES).to_owned();
        // A new process has to listen if its predecessor did, so only a report that it serves can clear this.
        row.listens = self.listens || (row.listens && self.report.state != InstanceState::Serving);
    }
}

impl Apply for ReportInstanceState {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    /// The acknowledgement is audited instead.
    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::max_count("versions", self.versions.len(), caps::MAX_LIST_ENTRIES)?;
        check::optional_text("problem", &self.problem)?;
        if !self.is_news(state) {
            return Ok(CommandEffect::Unchanged);
        }
        let (key, condition) = ((self.consumer.clone(), self.instance.clone()), self.condition(state));
        state.feed.instances.update(&key, |row| self.copy_details_to(row));
        let mut report = self.report;
        // Unlike a finished command, a service that has failed must keep halting the rollout after a successful exit.
        if report.state == InstanceState::Finished && state.is_failed_service(&key) {
            report.state = InstanceState::Crashed;
        }
        if report.state == InstanceState::Crashed {
            state.record_crash_of_last_instance(self);
        }
        state.update_instance(&key, |fleet, index| {
            fleet.report(index, report, condition);
            // `report` raises the sequence only if the status changes, but new details also make earlier reports outdated.
            fleet.instances[index].sequence = self.report.sequence + 1;
        });
        if state.instances().get(&key).is_some_and(|row| row.status.state == InstanceState::Starting) {
            hooks::announce(state, CoreEvent::InstanceStarting(&self.consumer));
        }
        match state.consumers().get(&self.consumer) {
            Some(consumer) if !state.instances().get(&key).is_some_and(RunningInstance::is_running) => {
                state.recount_instances(consumer.clone());
            }
            Some(_) | None => hooks::announce(state, CoreEvent::ConsumerProgressed),
        }
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ForgetInstances {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("consumer/{}", self.consumer)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_consumer(&self.consumer)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let (name, consumer) = (&self.consumer, state.require_consumer(&self.consumer)?);
        let is_connected = |instance: &str| {
            let row = state.instances().get(&(name.clone(), instance.to_owned()));
            row.is_some_and(|row| row.is_running() && !row.status.is_gone(state.now()))
        };
        let failed = consumer.failures().map(|(instance, _)| instance.as_str()).filter(|it| !it.is_empty());
        let lost = consumer.lost_instances.keys().map(String::as_str);
        let known = BTreeSet::from_iter(
            state.instances_of(name).map(|(instance, _)| instance).chain(failed).chain(lost),
        );
        let gone =
            Vec::from_iter(known.into_iter().filter(|it| !is_connected(it)).map(|it| (it.to_owned(), true)));
        let forgets_readers = consumer.unnamed_streams.may_forget_readers(state.now());
        if gone.is_empty() && !forgets_readers {
            let message = format!(
                "all known instances of consumer `{name}` are connected, or were within the last {} ({} for those \
                 without a name): if one was killed, try again after that time; if the consumer declares too many, \
                 lower its `instances`",
                caps::INSTANCE_GONE_AFTER,
                caps::INSTANCE_TTL
            );
            return refuse(Code::InvalidRequest, message);
        }
        let connected = state.running_instances(name).filter(|it| is_connected(it)).count();
        state.update_consumer_progress(name, |consumer| {
            consumer.departed = consumer.vacancies(connected);
            for (instance, _) in &gone {
                consumer.lost_instances.remove(instance);
            }
            if forgets_readers {
                consumer.unnamed_streams.forget_readers();
            }
        });
        state.release_instances(name, &gone);
        if forgets_readers {
            hooks::announce(state, CoreEvent::ConsumerProgressed);
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// An instance blames a version only for a crash soon after the switch. If no other instance serves, a later crash
    /// counts as a failure too, so that the old login is kept while the application is down.
    fn record_crash_of_last_instance(&mut self, crash: &ReportInstanceState) {
        let Some(mut consumer) = self.consumers().get(&crash.consumer).cloned() else { return };
        let (instance, now) = (crash.instance.as_str(), self.now());
        let has_serving_instance = self
            .instances_of(&crash.consumer)
            .any(|(name, row)| name != instance && self.inferred_status(&consumer, name, row).serves(now));
        if has_serving_instance || !consumer.required {
            return;
        }
        for (name, version) in &crash.versions {
            let Some(revision) = self.announcement_in_ordinary_overlap(name, *version) else { continue };
            let has_switched = revision > consumer.since && consumer.enforced.contains(revision);
            if has_switched && !consumer.has_failed_instance(revision) {
                self.record_failure(&mut consumer, instance, (revision, now), &crash.problem);
            }
        }
        self.write_consumer_progress(consumer);
    }

    /// The event that made `version` current, while its predecessor still works and is not known to be exposed.
    fn announcement_in_ordinary_overlap(&self, name: &CredentialName, version: u32) -> Option<u64> {
        let credential = self.credentials().get(name)?;
        let rotation = self.rotations().get(&credential.rotation?)?;
        if credential.current == Some(version) && self.is_ordinary_overlap(rotation) {
            rotation.published_revision
        } else {
            None
        }
    }

    /// Whether an instance has failed on a new version after running for longer than a short command does.
    fn is_failed_service(&self, key: &InstanceKey) -> bool {
        self.consumers().get(&key.0).zip(self.instances().get(key)).is_some_and(|(consumer, row)| {
            consumer
                .failures()
                .any(|(name, it)| *name == key.1 && it.at.since(row.status.joined) >= SHORT_RUN)
        })
    }

    /// Adds a row for an instance, unless it has one. A full fleet makes room by removing an instance that is gone.
    fn add_instance(&mut self, key: &InstanceKey) -> Result<(), Refusal> {
        let consumer = self.require_consumer(&key.0)?;
        if self.instances().contains(key) {
            return Ok(());
        }
        let status = InstanceStatus::new(self.now(), self.is_rolling_out(consumer));
        if let Some(evicted) = self.instance_to_evict(&key.0)? {
            let gone = (key.0.clone(), evicted);
            if let Some(lost) = self.to_lost_instance(&gone) {
                self.record_lost_instance(&gone, lost);
            }
            self.release_instances(&key.0, &[(gone.1, true)]);
        }
        self.refresh_instance(key.clone(), Vec::new());
        self.feed.instances.update(key, |row| row.status = status);
        Ok(())
    }

    /// The instance to remove before another is added, if the fleet is full. Refuses if none of them is gone.
    pub(super) fn instance_to_evict(&self, consumer: &ConsumerName) -> Result<Option<String>, Refusal> {
        let count = self.instances_of(consumer).count() + 1;
        let Err(refusal) = check::max_count("instances", count, caps::MAX_INSTANCES) else { return Ok(None) };
        let gone = self.instances_of(consumer).filter(|(_, row)| row.status.is_gone(self.now()));
        let (newest, _) = gone.max_by_key(|(_, row)| row.status.joined).ok_or(refusal)?;
        Ok(Some(newest.to_owned()))
    }
}
