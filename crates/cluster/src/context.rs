//! State shared by the tasks of a running node.

use std::{collections::BTreeMap, sync::Arc};

use arc_swap::ArcSwap;
use history::History;
use model::name::NodeId;
use openraft::{RaftMetrics, async_runtime::WatchReceiver as _};
use tokio_util::sync::CancellationToken;

use crate::{
    clock::TrustedClock,
    disk::{DataDir, FreeSpace, last_members::LastMembers},
    fatal::FatalSignal,
    log::{AckedPositions, LogMonitor},
    machine::{Raft, SnapshotDir, StateView},
    peer::{MembershipView, PeerAdmission, PeerClients, PeerReports, PeerStatus, PeerTls, peer_statuses},
    raft::TypeConfig,
    settings::ClusterSettings,
};

/// No field keeps the log open, because a stopped node must release its files even while handles to it exist.
pub(crate) struct NodeContext {
    pub(crate) settings: ClusterSettings,
    pub(crate) data: DataDir,
    pub(crate) raft: Raft,
    pub(crate) log: LogMonitor,
    pub(crate) view: Arc<StateView>,
    pub(crate) history: History,
    pub(crate) snapshots: Arc<SnapshotDir>,
    pub(crate) peers: PeerClients,
    pub(crate) tls: PeerTls,
    pub(crate) admission: Arc<PeerAdmission>,
    pub(crate) acked_positions: Arc<AckedPositions>,
    pub(crate) peer_reports: ArcSwap<PeerReports>,
    pub(crate) last_members: LastMembers,
    pub(crate) space: Arc<FreeSpace>,
    pub(crate) clock: Arc<TrustedClock>,
    /// Serializes the membership changes that this node makes as the leader.
    pub(crate) membership_change: tokio::sync::Mutex<()>,
    pub(crate) fatal: Arc<FatalSignal>,
    pub(crate) shutdown: CancellationToken,
}

impl NodeContext {
    pub(crate) const fn node(&self) -> NodeId {
        self.settings.node
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns the latest membership in this node's log.
    pub(crate) fn membership(&self) -> MembershipView {
        MembershipView::from(&*self.raft.metrics().borrow_watched().membership_config)
    }

    /// Returns the status of each peer. Empty unless this node is the leader.
    pub(crate) fn peer_statuses(&self, metrics: &RaftMetrics<TypeConfig>) -> BTreeMap<NodeId, PeerStatus> {
        peer_statuses(metrics, self.settings.timing.heartbeat)
    }
}
