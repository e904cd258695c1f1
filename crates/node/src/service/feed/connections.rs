//! The instances that are connected to this node. One command confirms all of them, so that an idle fleet of any size
//! adds about one log entry a minute for each node.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    State, caps,
    command::{ConfirmConnections, ReportInstance},
    feed::{
        budget::InstanceConnection,
        unnamed_streams::{StatedUse, UnnamedReader, UnnamedUse},
    },
    name::{ConsumerName, CredentialName},
    time::{Span, Time},
};
use tokio::{sync::Notify, time::sleep};

use crate::consensus::Consensus;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often an open connection is confirmed outside a rollout, and during one.
const IDLE_INTERVAL: Span = Span::minutes(1);
const ROLLOUT_INTERVAL: Span = Span(caps::STREAM_CONFIRMED_FOR.0 / 3);
/// Keeps a command below the size limit, even with the longest names.
const MAX_PER_COMMAND: usize = 2_000;

#[derive(Default)]
pub(crate) struct InstanceConnections {
    by_id: Mutex<BTreeMap<u64, TrackedConnection>>,
    closed: Notify,
    unnamed: Mutex<BTreeMap<UnnamedKey, UnnamedRequests>>,
}

/// A consumer, the address from which it reads the feed without an instance name, and what that reader says it uses.
type UnnamedKey = (ConsumerName, String, StatedUse);

/// The requests that are open. An entry stays for one round after the last has finished, so that a short poll is seen.
#[derive(Default)]
struct UnnamedRequests {
    streams: usize,
    polls: usize,
    /// Whether two polls were open at once since the last round.
    had_concurrent_polls: bool,
    /// How many of the streams list each credential as one that they use.
    credentials: BTreeMap<CredentialName, usize>,
}

impl UnnamedRequests {
    const fn count_mut(&mut self, is_poll: bool) -> &mut usize {
        if is_poll { &mut self.polls } else { &mut self.streams }
    }
}

#[derive(Clone)]
struct TrackedConnection {
    instance: (ConsumerName, String),
    connection: InstanceConnection,
    is_open: bool,
    /// When it was first found closed.
    closed_at: Option<Time>,
}

/// The connection counts as open until this is dropped.
pub(super) struct ConnectionGuard<'a> {
    connections: &'a InstanceConnections,
    id: u64,
}

/// The stream or poll counts as open until this is dropped.
pub(super) struct UnnamedRequestGuard<'a> {
    connections: &'a InstanceConnections,
    key: UnnamedKey,
    is_poll: bool,
    credentials: Vec<CredentialName>,
}

impl InstanceConnections {
    pub(super) fn track_unnamed(
        &self,
        consumer: &ConsumerName,
        address: &str,
        is_poll: bool,
        stated_use: StatedUse,
        credentials: Vec<CredentialName>,
    ) -> UnnamedRequestGuard<'_> {
        let key = (consumer.clone(), address.to_owned(), stated_use);
        let mut unnamed = self.lock_unnamed();
        let requests = unnamed.entry(key.clone()).or_default();
        *requests.count_mut(is_poll) += 1;
        requests.had_concurrent_polls |= requests.polls > 1;
        for credential in &credentials {
            *requests.credentials.entry(credential.clone()).or_default() += 1;
        }
        drop(unnamed);
        UnnamedRequestGuard { connections: self, key, is_poll, credentials }
    }

    pub(super) fn track(
        &self,
        reader: &ReportInstance,
        connection: InstanceConnection,
    ) -> ConnectionGuard<'_> {
        let (id, instance) = (rand::random(), (reader.consumer.clone(), reader.instance.clone()));
        self.lock().insert(id, TrackedConnection { instance, connection, is_open: true, closed_at: None });
        ConnectionGuard { connections: self, id }
    }

    /// Runs until it is dropped. A node that shuts down reports nothing, because its instances move to another one.
    pub(crate) async fn run(&self, consensus: &dyn Consensus) {
        loop {
            tokio::select! {
                () = self.closed.notified() => {}
                () = sleep(CHECK_INTERVAL) => {}
            }
            let due = self.due(&consensus.local(), consensus.now());
            let mut commands = Vec::from_iter(due.chunks(MAX_PER_COMMAND).map(confirmation_of));
            commands.extend(self.unnamed_confirmation(consensus));
            for command in commands {
                // After a failure the connections stay due, so the next round retries them.
                match consensus.propose(consensus.view().node.to_string().into(), command.into()).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(refusal)) => {
                        tracing::warn!("failed to confirm the connected instances: {}", refusal.message)
                    }
                    Err(error) => {
                        tracing::debug!(%error, "failed to confirm the connected instances; retrying")
                    }
                }
            }
        }
    }

    fn unnamed_confirmation(&self, consensus: &dyn Consensus) -> Option<ConfirmConnections> {
        let (mut open, mut unnamed_readers) = (BTreeMap::<ConsumerName, usize>::new(), Vec::new());
        let mut uses = BTreeSet::new();
        self.lock_unnamed().retain(|(consumer, address, stated_use), requests| {
            let used = requests.credentials.keys().cloned();
            uses.extend(used.map(|credential| UnnamedUse { consumer: consumer.clone(), credential }));
            *open.entry(consumer.clone()).or_default() += requests.streams;
            unnamed_readers.push(UnnamedReader {
                consumer: consumer.clone(),
                address: address.clone(),
                has_concurrent_polls: std::mem::replace(
                    &mut requests.had_concurrent_polls,
                    requests.polls > 1,
                ),
                stated_use: *stated_use,
            });
            requests.streams + requests.polls > 0
        });
        let (state, now) = (consensus.local(), consensus.now());
        let mut unnamed_streams = state.due_unnamed_stream_reports(consensus.view().node, &open, now);
        unnamed_readers.retain(|reader| reader.is_news(&state, now));
        let mut unnamed_uses = Vec::from_iter(uses.into_iter().filter(|used| used.is_news(&state, now)));
        // The others are due again in the next round, or with their next poll.
        unnamed_streams.truncate(MAX_PER_COMMAND / 3);
        unnamed_readers.truncate(MAX_PER_COMMAND / 3);
        unnamed_uses.truncate(MAX_PER_COMMAND / 3);
        let command =
            ConfirmConnections { unnamed_streams, unnamed_readers, unnamed_uses, ..Default::default() };
        (command != ConfirmConnections::default()).then_some(command)
    }

    /// Returns the connections to report, and forgets the closed ones that the state no longer has.
    fn due(&self, state: &State, now: Time) -> Vec<TrackedConnection> {
        let recorded = |tracked: &TrackedConnection| {
            let status = state.instances().get(&tracked.instance)?.status;
            let is_current = state.has_restart_budget() && status.connection == tracked.connection;
            (is_current && !status.has_exited()).then_some(status)
        };
        let mut by_id = self.lock();
        // Keep a closed stream for a while even if the state lacks it, because the command that records it may be pending.
        by_id.retain(|_, it| {
            it.is_open
                || now.since(*it.closed_at.get_or_insert(now)) < caps::STREAM_CONFIRMED_FOR
                || recorded(it).is_some()
        });
        let mut rolling_out = BTreeMap::new();
        let (mut due, mut soon_due, mut is_any_due) = (Vec::new(), Vec::new(), false);
        for (tracked, status) in by_id.values().filter_map(|it| Some((it, recorded(it)?))) {
            let is_rolling_out = *rolling_out.entry(&tracked.instance.0).or_insert_with(|| {
                state.consumers().get(&tracked.instance.0).is_some_and(|it| state.is_rolling_out(it))
            });
            let (age, interval) =
                (now.since(status.seen), if is_rolling_out { ROLLOUT_INTERVAL } else { IDLE_INTERVAL });
            let is_new_to_rollout = is_rolling_out && !status.saw_rollout;
            if !tracked.is_open || is_new_to_rollout {
                due.push(tracked);
            } else if age.0 >= interval.0 / 2 {
                is_any_due |= age >= interval;
                soon_due.push(tracked);
            }
        }
        // Once one confirmation is due, those that are at least half due join it, so that they share a log entry.
        if is_any_due {
            due.append(&mut soon_due);
        }
        due.into_iter().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, TrackedConnection>> {
        self.by_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_unnamed(&self) -> MutexGuard<'_, BTreeMap<UnnamedKey, UnnamedRequests>> {
        self.unnamed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UnnamedRequestGuard<'_> {
    fn drop(&mut self) {
        let mut unnamed = self.connections.lock_unnamed();
        if let Some(requests) = unnamed.get_mut(&self.key) {
            *requests.count_mut(self.is_poll) -= 1;
            for credential in &self.credentials {
                requests.credentials.entry(credential.clone()).and_modify(|count| *count -= 1);
            }
            requests.credentials.retain(|_, count| *count > 0);
        }
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        let mut by_id = self.connections.lock();
        // A finished poll is not reported as closed, because the next one may go to another node.
        if let Some(tracked) =
            by_id.remove(&self.id).filter(|it| it.connection != InstanceConnection::Polling)
        {
            by_id.insert(self.id, TrackedConnection { is_open: false, ..tracked });
            self.connections.closed.notify_one();
        }
    }
}

fn confirmation_of(batch: &[TrackedConnection]) -> ConfirmConnections {
    let mut command = ConfirmConnections::default();
    for TrackedConnection { instance: (consumer, name), connection, is_open, .. } in batch.iter().cloned() {
        command.connections.entry(consumer).or_default().push((name, connection, is_open));
    }
    command
}

#[cfg(test)]
mod tests {
    use model::{
        command::{Command, ConnectInstance, PutConsumer, RaiseLevel, StampedCommand, Tick},
        level::Level,
        resource::consumer::{Channel, Subscription},
    };

    use super::*;

    #[test]
    fn a_thousand_idle_instances_need_at_most_two_entries_a_minute() {
        let (mut state, connections) = (State::default(), InstanceConnections::default());
        let apply = |state: &mut State, ms, command: Command| {
            state.apply(&StampedCommand { at: Time(ms), actor: "test".into(), command }).unwrap();
        };
        apply(&mut state, 1, RaiseLevel { to: Level::NEWEST }.into());
        let mut guards = Vec::new();
        for number in 0..1_000 {
            let consumer = PutConsumer {
                name: format!("shop-{}", number % 20).parse().unwrap(),
                owner: "team".into(),
                subscription: Subscription { all: true, ..Default::default() },
                required: true,
                instances: 0,
                channel: Channel::Feed,
                labels: Default::default(),
                silence: Default::default(),
                settings: Default::default(),
            };
            let reader = ReportInstance {
                consumer: consumer.name.clone(),
                instance: number.to_string(),
                credentials: vec![],
            };
            let connection = if number % 2 == 0 {
                InstanceConnection::Stream(number)
            } else {
                InstanceConnection::Polling
            };
            guards.push(connections.track(&reader, connection));
            apply(&mut state, 60 * number, consumer.into());
            apply(
                &mut state,
                60 * number,
                ConnectInstance { reader, connection, program: 1, replays_feed: true }.into(),
            );
        }
        let mut entries = 0;
        for ms in (60_000..420_000).step_by(2_000) {
            let due = connections.due(&state, Time(ms));
            entries += usize::from(!due.is_empty());
            apply(&mut state, ms, confirmation_of(&due).into());
            apply(&mut state, ms, Tick {}.into());
        }
        assert!(entries <= 12, "{entries} entries in six minutes");
        assert_eq!(state.instances().values().filter(|it| !it.status.is_gone(state.now())).count(), 1_000);

        drop(guards);
        let closed = connections.due(&state, state.now());
        apply(&mut state, 420_000, confirmation_of(&closed).into());
        assert_eq!(state.instances().values().filter(|it| it.status.is_gone(state.now())).count(), 500);
        assert!(connections.due(&state, Time(480_000)).is_empty() && connections.lock().is_empty());
    }
}
