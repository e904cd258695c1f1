//! The traits through which services and reconcilers use the cluster, so that their tests need no cluster.

pub mod fence;
pub mod readiness;
pub mod shared_read;
mod view;

use std::sync::Arc;

use cluster::{Cluster, NodeOperationError, ProposeError, RaftProgress, ReadError};
use futures::future::BoxFuture;
use history::History;
use model::{
    Actor, State,
    command::Command,
    name::NodeId,
    outcome::CommandOutcome,
    time::{Span, Time},
};
use tokio::sync::watch;
pub use view::{ClusterMemberView, ClusterView};

/// Reads and writes of the replicated state.
pub trait Consensus: Send + Sync + 'static {
    /// Commits `command` on behalf of `actor` and returns the outcome of applying it.
    fn propose(
        &self,
        actor: Actor,
        command: Command,
    ) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>>;

    /// A linearizable read: the state includes everything that was committed before the call.
    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>>;

    /// This node's copy of the state, which may be stale.
    fn local(&self) -> Arc<State>;

    /// Changes whenever this node has applied something.
    fn watch(&self) -> watch::Receiver<RaftProgress>;

    fn view(&self) -> ClusterView;

    /// The time against which expiries are checked: the later of the state's time and this node's clock. This way
    /// neither a slow clock nor an idle cluster delays an expiry.
    fn now(&self) -> Time;

    /// The value of [`Self::now`] after `ttl` of real time, for access that the leader cannot end by revoking it.
    fn expiry_after(&self, ttl: Span) -> Time {
        self.now().plus(ttl.in_cluster_time(self.view().state_lead.unwrap_or_default()))
    }

    /// Whether calls fail with [`ConsensusError::AwaitingArchive`].
    fn awaits_archive(&self) -> bool {
        false
    }
}

/// Administrative operations on the cluster's nodes.
pub trait ClusterOperations: Send + Sync + 'static {
    /// Returns once `to` is the leader.
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>>;

    /// Allows `node`, which is not a voter, to rejoin as a learner.
    fn permit_rejoin(&self, node: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>>;

    /// Returns when the change is committed.
    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), NodeOperationError>>;

    /// This node's copy of the audit log and the ledger.
    fn history(&self) -> History;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    Promote(NodeId),
    /// A dry run of [`MemberChange::Remove`].
    CheckRemove(NodeId),
    Remove(NodeId),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsensusError {
    /// Nothing was proposed.
    #[error("the cluster has no leader that can be reached")]
    NoLeader,
    /// Nothing was proposed.
    #[error(
        "this node serves nothing until it can read its archive, because it has been down for a while and \
         cannot tell whether its data is current"
    )]
    AwaitingArchive,
    /// The command may or may not have been committed.
    #[error("it is not known whether the request was committed")]
    OutcomeUnknown,
    /// Nothing was proposed.
    #[error("a request of {0} bytes is too large for the log")]
    TooLarge(usize),
    /// Nothing was proposed.
    #[error(
        "the disk of the leader is full; reads and the feed still work, and writes resume when space is freed"
    )]
    DiskFull,
    /// Nothing was proposed.
    #[error("this node is shutting down")]
    Stopped,
    /// Nothing was proposed: a node runs an older version that does not support the command.
    #[error("not every node of the cluster supports this request: {0}")]
    Unsupported(String),
}

impl Consensus for Cluster {
    fn propose(
        &self,
        actor: Actor,
        command: Command,
    ) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
        Box::pin(async move { Ok(Self::propose(self, actor, command).await?) })
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>> {
        Box::pin(async move { Ok(Self::read(self).await?) })
    }

    fn local(&self) -> Arc<State> {
        Self::local_state(self)
    }

    fn watch(&self) -> watch::Receiver<RaftProgress> {
        Self::watch(self)
    }

    fn view(&self) -> ClusterView {
        self.status().into()
    }

    fn now(&self) -> Time {
        self.local_state().now().max(Self::now(self))
    }
}

impl ClusterOperations for Cluster {
    fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(self.transfer_leadership(to))
    }

    fn permit_rejoin(&self, node: NodeId) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(Self::permit_rejoin(self, node))
    }

    fn change_members(&self, change: MemberChange) -> BoxFuture<'_, Result<(), NodeOperationError>> {
        Box::pin(async move {
            match change {
                MemberChange::Promote(node) => self.promote(node).await,
                MemberChange::CheckRemove(node) => self.check_removal(node).await,
                MemberChange::Remove(node) => self.remove_node(node).await,
            }
        })
    }

    fn history(&self) -> History {
        Self::history(self)
    }
}

impl From<ProposeError> for ConsensusError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoLeader => Self::NoLeader,
            ProposeError::Unknown => Self::OutcomeUnknown,
            ProposeError::Unsupported(reason) => Self::Unsupported(reason),
            ProposeError::TooLarge(bytes) => Self::TooLarge(bytes),
            ProposeError::DiskFull => Self::DiskFull,
            ProposeError::Stopped => Self::Stopped,
        }
    }
}

impl From<ReadError> for ConsensusError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader,
            ReadError::Stopped => Self::Stopped,
        }
    }
}
