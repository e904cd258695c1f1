//! The handle of a running node.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use futures::future::BoxFuture;
use history::History;
use model::{
    Actor, State, command::Command, level::Level, name::NodeId, outcome::CommandOutcome, time::Time,
};
use tokio::{
    net::TcpListener,
    sync::{broadcast, watch},
    task::JoinHandle,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::{CommittedLog, SurvivingNode, start, status::ClusterNodeStatus};
use crate::{
    context::NodeContext,
    disk::DataDirLock,
    error::{NodeOperationError, ProposeError, ReadError, StartError},
    machine::{Raft, RaftProgress},
    membership::operations,
    peer::{MembershipRequest, RefusedPeer},
    replicate::{LinearizableReader, Proposer, leadership_transfer},
    settings::ClusterSettings,
    sync::lock,
};

/// How long to wait for a stopped node to close its files, and how often to check.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_POLL: Duration = Duration::from_millis(5);

/// How long a stopping leader waits for another node to take over.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a command waits for the feature level that it needs. Nodes poll each other's levels once a second.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(3);

/// A running node. Clones are handles to the same node.
#[derive(Clone)]
pub struct Cluster(Arc<ClusterInner>);

pub(super) struct ClusterInner {
    pub(super) context: Arc<NodeContext>,
    pub(super) proposer: Proposer,
    pub(super) reader: LinearizableReader,
    /// `None` once the node was stopped.
    pub(super) running: Mutex<Option<BackgroundTasks>>,
}

/// What [`Cluster::stop`] waits for.
pub(super) struct BackgroundTasks {
    pub(super) service: JoinHandle<Result<(), tonic::transport::Error>>,
    pub(super) state_writer: thread::JoinHandle<()>,
    pub(super) lock: DataDirLock,
}

impl Cluster {
    /// Starts a node from its data directory and serves the peer port. Returns before a leader is elected; proposals
    /// and reads wait for one.
    ///
    /// The node's certificate is issued under the first root key, and peer certificates under any of the keys are
    /// accepted. The node stops when `shutdown` is cancelled; [`Cluster::stop`] waits until it has stopped.
    ///
    /// # Errors
    /// The settings are invalid, or the stored data cannot be used and could not be repaired.
    // Boxed so that the future is compiled here, and not in every binary and test that starts a node.
    pub fn start<'keys>(
        settings: ClusterSettings,
        peer_listener: TcpListener,
        root_keys: &'keys [&'keys [u8; 32]],
        shutdown: CancellationToken,
    ) -> BoxFuture<'keys, Result<Self, StartError>> {
        Box::pin(async move {
            let inner = start::start(settings, peer_listener, root_keys, &shutdown).await?;
            Ok(Self(Arc::new(inner)))
        })
    }

    /// Commits a command and returns its outcome. Any node accepts the command; the leader timestamps and commits it.
    /// Afterwards [`Cluster::local_state`] reflects the command, unless this node was partitioned in the meantime.
    ///
    /// # Errors
    /// With any error except [`ProposeError::Unknown`], the command was not committed.
    pub async fn propose(&self, actor: Actor, command: Command) -> Result<CommandOutcome, ProposeError> {
        let timeout = self.context().settings.timeout;
        let deadline = Instant::now() + timeout;
        self.wait_for_level(command.level(), deadline).await?;
        let (outcome, index) = self.0.proposer.propose(actor, command, timeout).await?;
        self.context().view.wait_until_applied(index, deadline).await;
        Ok(outcome)
    }

    /// Waits for the cluster to reach the feature level `required_level`. A node stops when it reads a command that it does
    /// not support, so a command may be proposed only when all nodes support it. The short wait covers the time between
    /// the upgrade of the last node and the leader raising the level.
    async fn wait_for_level(&self, required_level: Level, deadline: Instant) -> Result<(), ProposeError> {
        let view = &self.context().view;
        let is_reached = || view.state().level() >= required_level;
        if is_reached() {
            return Ok(());
        }
        let mut progress = view.progress().subscribe();
        let reached = progress.wait_for(|_| is_reached());
        match tokio::time::timeout_at(deadline.min(Instant::now() + LEVEL_TIMEOUT), reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ProposeError::Stopped),
            Err(_) => Err(ProposeError::Unsupported(format!(
                "it needs feature level {required_level}, and the cluster is at {}: `revolve cluster status` shows which nodes run \
                 an older version",
                view.state().level()
            ))),
        }
    }

    /// Performs a linearizable read: the returned state includes everything that was committed before this call.
    ///
    /// # Errors
    /// No leader confirmed in time, or the node is stopping.
    pub async fn read(&self) -> Result<Arc<State>, ReadError> {
        self.0.reader.read(self.context().settings.timeout).await
    }

    /// Returns the state that this node has applied so far. It may lag behind the cluster.
    #[must_use]
    pub fn local_state(&self) -> Arc<State> {
        self.context().view.state()
    }

    /// Returns a receiver that is notified when an entry is applied or the leader or term changes.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<RaftProgress> {
        self.context().view.progress().subscribe()
    }

    /// Returns this node's trusted time: its wall clock, unless that has jumped or differs from the majority of nodes.
    #[must_use]
    pub fn now(&self) -> Time {
        self.context().clock.now()
    }

    /// Returns this node's view of itself and its cluster.
    #[must_use]
    pub fn status(&self) -> ClusterNodeStatus {
        ClusterNodeStatus::from_context(self.context())
    }

    /// This node's copy of the audit log and the ledger.
    #[must_use]
    pub fn history(&self) -> History {
        self.context().history.clone()
    }

    /// Issues a new certificate under the first root key, and from now on accepts certificates under any of the keys.
    ///
    /// # Errors
    /// Fails without changing anything if `root_keys` is empty or a CA cannot be derived from one of the keys.
    pub fn set_root_keys(&self, root_keys: &[&[u8; 32]]) -> Result<(), StartError> {
        self.context().tls.set_root_keys(root_keys).map_err(|error| StartError::Keys(error.into()))
    }

    /// Subscribes to connections and calls that are refused on the peer port from now on.
    #[must_use]
    pub fn subscribe_refusals(&self) -> broadcast::Receiver<RefusedPeer> {
        self.context().tls.subscribe_refusals()
    }

    /// Returns this node's applied state and the commands that it applied after the index `after`. Blocks on disk reads.
    pub fn committed_log(&self, after: Option<u64>) -> io::Result<CommittedLog> {
        CommittedLog::read(&self.context().view, after, |from, to| self.context().log.entries(from, to))
    }

    /// Returns this node's applied state and the rest of its log, committed or not. Blocks on disk reads.
    pub fn read_as_survivor(&self) -> io::Result<SurvivingNode> {
        let (log, (state, applied)) = (&self.context().log, self.context().view.state_with_index());
        let (applied, last) = (applied.unwrap_or_default(), log.durable_position().last.unwrap_or_default());
        SurvivingNode::read(Arc::unwrap_or_clone(state), applied, last, |from, to| log.entries(from, to))
    }

    /// Returns the term and SHA-256 of each entry in this node's log, by index. Committed entries are the same on all
    /// nodes. Reads the whole log, and returns an empty map once the node has stopped.
    #[doc(hidden)]
    pub fn log_digests(&self) -> io::Result<BTreeMap<u64, (u64, [u8; 32])>> {
        self.context().log.digests()
    }

    /// Transfers leadership from the current leader to `to`, and waits until `to` is the leader.
    ///
    /// # Errors
    /// See [`NodeOperationError`]. The transfer may still happen.
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), NodeOperationError> {
        operations::transfer_leadership(self.context(), to).await
    }

    /// Permits `node`, which is excluded and waiting for an operator, to rejoin as a learner.
    pub async fn permit_rejoin(&self, node: NodeId) -> Result<(), NodeOperationError> {
        operations::permit_rejoin(self.context(), node).await
    }

    /// Promotes the learner `node` to voter, waiting briefly for it to catch up.
    ///
    /// # Errors
    /// See [`NodeOperationError`]. A learner that is refused because it lags is promoted automatically later.
    pub async fn promote(&self, node: NodeId) -> Result<(), NodeOperationError> {
        operations::promote(self.context(), node).await
    }

    /// Checks that `node` can be removed now: a majority of the remaining voters must be reachable.
    ///
    /// # Errors
    /// See [`NodeOperationError`]. A refusal says what is missing.
    pub async fn check_removal(&self, node: NodeId) -> Result<(), NodeOperationError> {
        operations::send_to_leader(self.context(), MembershipRequest::CheckRemoval(node)).await
    }

    /// Removes `node` from the membership, and returns when the change is committed. If `node` is the leader, it
    /// transfers leadership first.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), NodeOperationError> {
        operations::send_to_leader(self.context(), MembershipRequest::Remove(node)).await
    }

    /// Triggers a snapshot. [`ClusterNodeStatus::snapshot`] shows when it is finished.
    ///
    /// # Errors
    /// The node is stopping.
    #[doc(hidden)]
    pub async fn trigger_snapshot(&self) -> Result<(), ReadError> {
        self.context().raft.trigger().snapshot().await.map_err(|_| ReadError::Stopped)
    }

    /// Waits for a fatal error, such as a disk failure or an unknown command, and returns the reason. The process must
    /// then exit, because nothing in its memory is guaranteed to become durable.
    pub async fn wait_for_fatal_error(&self) -> String {
        self.context().fatal.wait().await
    }

    /// Transfers leadership if this node is the leader and has a successor, so that the other nodes need not wait for
    /// an election timeout. Call it before [`Cluster::stop`].
    pub async fn step_down(&self) {
        if lock(&self.0.running).is_some() {
            leadership_transfer::step_down(self.context(), STEP_DOWN_TIMEOUT).await;
        }
    }

    /// Stops the node and waits until it has closed its files and its port.
    pub async fn stop(&self) {
        self.context().shutdown.cancel();
        shut_down(&self.context().raft).await;
        let running = lock(&self.0.running).take();
        let Some(BackgroundTasks { service, state_writer, lock }) = running else { return };
        if let Ok(Err(error)) = service.await {
            tracing::warn!(error = &error as &dyn std::error::Error, "the peer port was not closed cleanly");
        }
        let closed = async {
            while !(state_writer.is_finished() && self.context().log.is_closed()) {
                tokio::time::sleep(CLOSE_POLL).await;
            }
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, closed).await.is_err() {
            tracing::warn!("timed out waiting for the stopped node to close its files");
        }
        drop(lock);
    }

    fn context(&self) -> &NodeContext {
        &self.0.context
    }
}

pub(super) async fn shut_down(raft: &Raft) {
    if let Err(error) = raft.shutdown().await {
        tracing::warn!(error = &error as &dyn std::error::Error, "raft did not shut down cleanly");
    }
}
