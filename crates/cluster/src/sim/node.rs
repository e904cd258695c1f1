//! One run of a simulated node, from its start to its crash.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use model::{
    Actor, State,
    command::{Command, StampedCommand},
    mutations::{Mutation, is_mutated},
    name::NodeId,
    outcome::CommandOutcome,
    time::Time,
};
use openraft::Instant as _;
use openraft::{
    ReadPolicy, ServerState,
    async_runtime::WatchReceiver as _,
    errors::{ClientWriteError, RaftError},
};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{
    NodeObserver, RaftStatus, SimDisk, SimNetwork,
    admission::run_admission,
    disk::OpenedDisk,
    log::SimLog,
    network::{CallError, NetworkFactory},
    storage::MemoryStorage,
    time::{elapsed, sleep, spawn, with_timeout},
    types::Raft,
};
use crate::{
    error::{ProposeError, ReadError, StartError},
    machine::{RaftProgress, StateMachine, StateView},
    node::CommittedLog,
    peer::PeerAdmission,
    raft::CommandBatch,
    settings::ClusterSettings,
    sync::lock,
};

/// Timeout for a proposal or a read.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(25);
/// A peer is reachable if it has responded within this many heartbeats.
const REACHABLE_HEARTBEATS: u32 = 10;

/// The clock of a node, which may be wrong.
pub type SimClock = Arc<dyn Fn() -> Time + Send + Sync>;

pub(super) struct NodeInner {
    pub(super) id: NodeId,
    raft: OnceLock<Raft>,
    pub(super) admission: Arc<PeerAdmission>,
    pub(super) view: Arc<StateView>,
    clock: SimClock,
    /// The last timestamp that this node assigned as the leader.
    last_stamp: Mutex<Time>,
    heartbeat: Duration,
    pub(super) dead: CancellationToken,
    /// One channel for each watcher, because one `watch` channel wakes its receivers in random order.
    watchers: Mutex<Vec<watch::Sender<RaftProgress>>>,
}

/// One run of a node. Clones are handles to the same run.
#[derive(Clone)]
pub struct SimNode {
    pub(super) inner: Arc<NodeInner>,
    network: SimNetwork,
    disk: SimDisk,
}

#[derive(Clone, Debug)]
enum ProposalResult {
    Outcome(CommandOutcome),
    NotProposed,
    Unknown,
}

impl SimNode {
    pub async fn start(
        settings: &ClusterSettings,
        disk: &SimDisk,
        network: &SimNetwork,
        clock: SimClock,
        observer: Arc<dyn NodeObserver>,
    ) -> Result<Self, StartError> {
        let mut config = settings.raft_config()?;
        config.enable_elect = false;
        let id = settings.node;
        let OpenedDisk { log, stored, state, position } =
            disk.open().map_err(|error| StartError::Raft(error.to_string()))?;
        let written = Arc::new(Notify::new());
        let storage = MemoryStorage { node: id, stored, log: log.clone(), observer: Arc::clone(&observer) };
        let (machine, view) = StateMachine::new(storage, state, position);
        let (flush_log, flush_due) = (log.clone(), Arc::clone(&written));
        log.flush_manually();
        let log = SimLog { node: id, log, disk: disk.clone(), written, observer: Arc::clone(&observer) };
        let inner = Arc::new(NodeInner {
            id,
            raft: OnceLock::new(),
            admission: Arc::new(PeerAdmission::new(disk.storage())),
            view,
            clock,
            last_stamp: Mutex::default(),
            heartbeat: settings.timing.heartbeat,
            dead: CancellationToken::new(),
            watchers: Mutex::default(),
        });
        let node = Arc::new(OnceLock::from(Arc::clone(&inner)));
        let clients = NetworkFactory { network: network.clone(), node };
        let (flush_disk, dead) = (disk.clone(), inner.dead.clone());
        spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    () = dead.cancelled() => return,
                    () = flush_due.notified() => {}
                }
                sleep(flush_disk.latency()).await;
                if dead.is_cancelled() {
                    return;
                }
                flush_log.flush();
            }
        });
        let raft = Raft::new(id.0, Arc::new(config), clients, log, machine)
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        drop(inner.raft.set(raft));
        network.attach(&inner);
        spawn(watch_raft_metrics(Arc::clone(&inner), observer));
        spawn(wake_watchers(Arc::clone(&inner)));
        spawn(run_admission(settings.clone(), Arc::clone(&inner), disk.clone(), network.clone()));
        Ok(Self { inner, network: network.clone(), disk: disk.clone() })
    }

    #[must_use]
    pub fn id(&self) -> NodeId {
        self.inner.id
    }

    /// Crashes the node: it is disconnected, and its disk keeps or loses unflushed writes according to `loss`. Returns
    /// the number of log writes that were lost.
    // Inlined, so that only a program that calls it contains the shutdown of the simulated Raft.
    #[inline]
    pub fn crash(&self, loss: super::CrashLoss) -> usize {
        self.inner.dead.cancel();
        self.network.detach(&self.inner);
        let lost = self.disk.crash(loss);
        lock(&self.inner.watchers).clear();
        if let Some(raft) = self.inner.raft() {
            // Releases its memory; the disk already belongs to the next run.
            spawn(async move { raft.shutdown().await.unwrap_or_default() });
        }
        lost
    }

    #[must_use]
    pub fn is_dead(&self) -> bool {
        self.inner.is_dead()
    }

    /// Commits a command and returns its outcome.
    ///
    /// # Errors
    /// With any error except [`ProposeError::Unknown`], the command was not committed.
    pub async fn propose(&self, actor: Actor, command: Command) -> Result<CommandOutcome, ProposeError> {
        let stamped = StampedCommand { at: Time::default(), actor, command };
        let deadline = elapsed() + TIMEOUT;
        while elapsed() < deadline {
            if self.is_dead() {
                return Err(ProposeError::Stopped);
            }
            let result = match self.leader() {
                Some(leader) if leader == self.id() => self.inner.commit(stamped.clone()).await,
                Some(leader) => {
                    let remaining = deadline.saturating_sub(elapsed());
                    let handle = |node: Arc<NodeInner>, stamped| -> futures::future::BoxFuture<'static, _> {
                        Box::pin(async move { Some(node.commit(stamped).await) })
                    };
                    match self.network.call(&self.inner, leader, remaining, stamped.clone(), handle).await {
                        Ok(result) => result,
                        Err(CallError::NotSent) => ProposalResult::NotProposed,
                        Err(CallError::NoResponse) => ProposalResult::Unknown,
                    }
                }
                None => ProposalResult::NotProposed,
            };
            match result {
                // The caller has died with the node.
                ProposalResult::Outcome(_) if self.is_dead() => return Err(ProposeError::Unknown),
                ProposalResult::Outcome(outcome) => return Ok(outcome),
                ProposalResult::Unknown => return Err(ProposeError::Unknown),
                ProposalResult::NotProposed => sleep(RETRY_AFTER).await,
            }
        }
        Err(ProposeError::NoLeader)
    }

    /// Returns a state that includes everything that was committed before this call.
    ///
    /// # Errors
    /// No leader confirmed in time, or the node has crashed.
    pub async fn read(&self) -> Result<Arc<State>, ReadError> {
        let deadline = elapsed() + TIMEOUT;
        loop {
            let remaining = deadline.saturating_sub(elapsed());
            if self.is_dead() {
                return Err(ReadError::Stopped);
            }
            if remaining.is_zero() {
                return Err(ReadError::NoLeader);
            }
            let confirmed = match self.leader() {
                Some(leader) if leader == self.id() => {
                    with_timeout(remaining, self.inner.read_index()).await.flatten()
                }
                Some(leader) => {
                    let handle = |node: Arc<NodeInner>, ()| -> futures::future::BoxFuture<'static, _> {
                        Box::pin(async move { node.read_index().await })
                    };
                    self.network.call(&self.inner, leader, remaining, (), handle).await.ok()
                }
                None => None,
            };
            let Some(index) = confirmed else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            let mut progress = self.watch();
            let applied = progress.wait_for(|progress| progress.applied >= Some(index));
            let remaining = deadline.saturating_sub(elapsed());
            return match with_timeout(remaining, applied).await {
                Some(Ok(_)) => Ok(self.local_state()),
                Some(Err(_)) => Err(ReadError::Stopped),
                None => Err(ReadError::NoLeader),
            };
        }
    }

    #[must_use]
    pub fn local_state(&self) -> Arc<State> {
        self.inner.view.state()
    }

    /// Returns the state that this node has applied, and its commands after the entry `after`.
    pub fn committed_log(&self, after: Option<u64>) -> std::io::Result<CommittedLog> {
        CommittedLog::read(&self.inner.view, after, |from, to| self.disk.log().entries(from, to))
    }

    #[must_use]
    pub fn progress(&self) -> RaftProgress {
        self.inner.progress()
    }

    /// Changes whenever an entry was applied, or the leader or the term has changed.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<RaftProgress> {
        let (sender, receiver) = watch::channel(self.inner.progress());
        if !self.is_dead() {
            lock(&self.inner.watchers).push(sender);
        }
        receiver
    }

    /// Returns the reachable peers, if this node is the leader.
    #[must_use]
    pub fn reachable_peers(&self) -> BTreeSet<NodeId> {
        self.inner.reachable_peers()
    }

    /// Transfers leadership to another node.
    pub async fn transfer_leadership(&self, to: NodeId) {
        if let Some(raft) = self.inner.raft() {
            // An error means that this node is stopping, so another node will become the leader anyway.
            drop(raft.trigger().transfer_leader(to.0).await);
        }
    }

    fn leader(&self) -> Option<NodeId> {
        self.inner.progress().leader
    }
}

impl NodeInner {
    pub(super) fn is_dead(&self) -> bool {
        self.dead.is_cancelled()
    }

    /// The Raft core; `None` while the node is starting.
    pub(super) fn raft(&self) -> Option<Raft> {
        self.raft.get().cloned()
    }

    /// Returns the Raft core for a message that is addressed to `storage`, or `None` if this node must reject the
    /// message.
    pub(super) fn raft_for_storage(&self, storage: Uuid) -> Option<Raft> {
        self.admission.check(Some(storage)).ok()?;
        self.raft()
    }

    pub(super) fn progress(&self) -> RaftProgress {
        *self.view.progress().borrow()
    }

    pub(super) fn reachable_peers(&self) -> BTreeSet<NodeId> {
        let Some(raft) = self.raft() else { return BTreeSet::new() };
        let timeout = self.heartbeat * REACHABLE_HEARTBEATS;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let last_responses = metrics.heartbeat.iter().flatten();
        last_responses
            .filter(|(_, instant)| {
                instant.as_ref().is_some_and(|instant| instant.into_inner().elapsed() < timeout)
            })
            .map(|(id, _)| NodeId(*id))
            .collect()
    }

    /// Commits a command as the leader. Timestamps never decrease.
    async fn commit(&self, mut stamped: StampedCommand) -> ProposalResult {
        if self.is_dead() {
            return ProposalResult::NotProposed;
        }
        let Some(raft) = self.raft() else { return ProposalResult::NotProposed };
        {
            let mut last = lock(&self.last_stamp);
            *last = (*last).max(self.view.state().now()).max((self.clock)());
            stamped.at = *last;
        }
        let batch = CommandBatch::join(&[Bytes::from(stamped.encode())]);
        match with_timeout(TIMEOUT, raft.client_write(batch)).await {
            Some(Ok(mut response)) => {
                response.data.0.pop().map_or(ProposalResult::Unknown, ProposalResult::Outcome)
            }
            Some(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                ProposalResult::NotProposed
            }
            Some(Err(_)) | None => ProposalResult::Unknown,
        }
    }

    /// Returns the index that must be applied before a read, if this node is the leader.
    async fn read_index(&self) -> Option<u64> {
        if self.is_dead() {
            return None;
        }
        let raft = self.raft()?;
        if is_mutated(Mutation::StaleRead) {
            return Some(0);
        }
        let read = with_timeout(TIMEOUT, raft.get_read_log_id(ReadPolicy::ReadIndex)).await?;
        read.ok().map(|(read, _)| read.log_id().index)
    }
}

/// Watches Raft's metrics and reports changes to the observer and the state view.
async fn watch_raft_metrics(node: Arc<NodeInner>, observer: Arc<dyn NodeObserver>) {
    let Some(raft) = node.raft() else { return };
    let mut metrics = raft.metrics();
    let mut last_status = None;
    loop {
        let (running, current) = {
            let metrics = metrics.borrow_and_update();
            let current = RaftProgress {
                applied: None,
                leader: metrics.current_leader.map(NodeId),
                term: metrics.current_term,
                is_leader: metrics.state == ServerState::Leader,
            };
            (metrics.running_state.clone(), current)
        };
        if node.is_dead() {
            return;
        }
        let status = RaftStatus { term: current.term, is_leader: current.is_leader };
        if last_status != Some(status) {
            observer.on_status_changed(node.id, status);
            last_status = Some(status);
        }
        node.view.progress().send_if_modified(|progress| {
            let new = RaftProgress { applied: progress.applied, ..current };
            let changed = *progress != new;
            *progress = new;
            changed
        });
        if let Err(error) = running {
            return observer.on_stopped(node.id, &error.to_string());
        }
        let stopped = tokio::select! {
            biased;
            () = node.dead.cancelled() => return,
            changed = metrics.changed() => changed.is_err(),
        };
        if stopped {
            if !node.is_dead() {
                observer.on_stopped(node.id, "raft has stopped");
            }
            return;
        }
    }
}

/// Wakes the watchers in the order in which they subscribed.
async fn wake_watchers(node: Arc<NodeInner>) {
    let mut progress = node.view.progress().subscribe();
    loop {
        tokio::select! {
            biased;
            () = node.dead.cancelled() => return,
            changed = progress.changed() => if changed.is_err() { return },
        }
        let current = *progress.borrow_and_update();
        lock(&node.watchers).retain(|watcher| watcher.send(current).is_ok());
    }
}
