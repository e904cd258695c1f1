//! Keeps a node from acting while it may belong to an outdated copy of the cluster. Serving a secret needs a linearizable
//! read, and changing a target needs a committed intent, so it is enough to block reads and proposals.

use std::{sync::Arc, time::Duration};

use cluster::{Cluster, NodeOperationError, RaftProgress};
use futures::future::BoxFuture;
use history::History;
use model::{Actor, State, command::Command, name::NodeId, outcome::CommandOutcome, time::Time};
use tokio::{sync::watch, time::timeout};

use super::{ClusterOperations, ClusterView, Consensus, ConsensusError, MemberChange};

/// How long a call waits for an undecided fence to open or close.
const MAX_WAIT: Duration = Duration::from_secs(6);
/// How long a call waits for the archive. Clients soon try another node, and retries do not spin.
const MAX_ARCHIVE_WAIT: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum FenceState {
    #[default]
    Undecided,
    /// Undecided until the archive can be read.
    AwaitingArchive,
    Open,
    /// With the reason why the node must stop.
    Closed(String),
}

#[derive(Clone, Debug, Default)]
pub struct OutdatedCopyFence(watch::Sender<FenceState>);

impl OutdatedCopyFence {
    /// A fence that was closed stays closed.
    pub fn open(&self) {
        self.0.send_modify(|state| {
            if !matches!(state, FenceState::Closed(_)) {
                *state = FenceState::Open;
            }
        });
    }

    /// Makes an undecided fence tell its callers that the node waits for the archive.
    pub fn report_archive_wait(&self) {
        self.0.send_modify(|state| {
            if *state == FenceState::Undecided {
                *state = FenceState::AwaitingArchive;
            }
        });
    }

    #[must_use]
    pub fn awaits_archive(&self) -> bool {
        *self.0.borrow() == FenceState::AwaitingArchive
    }

    /// Stops the node. The first reason is kept.
    pub fn close(&self, reason: String) {
        self.0.send_modify(|state| {
            if !matches!(state, FenceState::Closed(_)) {
                *state = FenceState::Closed(reason);
            }
        });
    }

    #[must_use]
    pub fn is_open(&self) -> bool {
        *self.0.borrow() == FenceState::Open
    }

    #[must_use]
    pub fn stop_reason(&self) -> Option<String> {
        match &*self.0.borrow() {
            FenceState::Closed(reason) => Some(reason.clone()),
            FenceState::Undecided | FenceState::AwaitingArchive | FenceState::Open => None,
        }
    }

    pub async fn wait_for_stop_reason(&self) -> String {
        self.wait_for(|state| matches!(state, FenceState::Closed(_))).await;
        self.stop_reason().unwrap_or_default()
    }

    async fn wait_until_open(&self) -> Result<(), ConsensusError> {
        if self.is_open() {
            return Ok(());
        }
        let decided = timeout(MAX_WAIT, self.wait_for(|state| *state != FenceState::Undecided)).await;
        decided.map_err(|_| ConsensusError::NoLeader)?;
        let checked = timeout(MAX_ARCHIVE_WAIT, self.wait_for(|state| *state != FenceState::AwaitingArchive));
        checked.await.map_err(|_| ConsensusError::AwaitingArchive)?;
        if self.is_open() { Ok(()) } else { Err(ConsensusError::Stopped) }
    }

    async fn wait_for(&self, condition: fn(&FenceState) -> bool) {
        self.0.subscribe().wait_for(condition).await.map(drop).expect("this fence is the sender");
    }
}

/// The cluster as services and reconcilers see it.
pub struct FencedCluster {
    pub cluster: Cluster,
    pub fence: OutdatedCopyFence,
}

impl Consensus for FencedCluster {
    fn propose(
        &self,
        actor: Actor,
        command: Command,
    ) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
        Box::pin(async move {
            self.fence.wait_until_open().await?;
            Ok(self.cluster.propose(actor, command).await?)
        })
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>> {
        Box::pin(async move {
            self.fence.wait_until_open().await?;
            Ok(self.cluster.read().await?)
        })
    }

    fn local(&self) -> Arc<State> {
        self.cluster.local_state()
    }

    fn watch(&self) -> watch::Receiver<RaftProgress> {
        self.cluster.watch()
    }

    fn view(&self) -> ClusterView {
        let mut view = Consensus::view(&self.cluster);
        if self.fence.awaits_archive() {
            view.unready_reasons.push(ConsensusError::AwaitingArchive.to_string());
        }
        view
    }

    fn now(&self) -> Time {
        Consensus::now(&self.cluster)
    }

    fn awaits_archive(&self) -> bool {
        self.fence.awaits_archive()
    }
}

impl ClusterOperations for FencedCluster {
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        ClusterOperations::transfer_leader(&self.cluster, to)
    }

    fn permit_rejoin(&self, node: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        ClusterOperations::permit_rejoin(&self.cluster, node)
    }

    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        ClusterOperations::change_members(&self.cluster, change)
    }

    fn history(&self) -> History {
        self.cluster.history()
    }
}
