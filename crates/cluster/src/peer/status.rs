//! The status of the other nodes, as the leader sees it.

use std::{collections::BTreeMap, time::Duration};

use model::{level::Level, name::NodeId};
use openraft::{Instant as _, RaftMetrics};

use crate::raft::TypeConfig;

/// A peer is reachable if it has responded within this many heartbeats.
const REACHABLE_HEARTBEATS: u32 = 10;

/// The leader's view of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether the peer has responded recently.
    pub reachable: bool,
    /// The index up to which its log is known to match.
    pub matched: Option<u64>,
    /// Time since the peer's last response, or `None` if it has never responded to this leader.
    pub silent_for: Option<Duration>,
}

/// The latest reports from the other nodes.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    /// The peer statuses that the leader reported. Empty if there is no leader or this node is the leader.
    pub(crate) leader_peer_statuses: BTreeMap<NodeId, PeerStatus>,
    /// The highest feature level that each peer supports.
    pub(crate) levels: BTreeMap<NodeId, Level>,
}

/// Returns the status of each peer. Empty unless this node is the leader.
pub(crate) fn peer_statuses(
    metrics: &RaftMetrics<TypeConfig>,
    heartbeat: Duration,
) -> BTreeMap<NodeId, PeerStatus> {
    let timeout = heartbeat * REACHABLE_HEARTBEATS;
    let replication = metrics.replication.iter().flatten();
    replication
        .filter(|(node, _)| **node != metrics.id)
        .map(|(node, matched)| {
            let last_response = metrics.heartbeat.as_ref().and_then(|times| times.get(node)?.as_ref());
            let silent_for = last_response.map(|instant| instant.into_inner().elapsed());
            let reachable = silent_for.is_some_and(|silence| silence < timeout);
            (NodeId(*node), PeerStatus { reachable, matched: matched.map(|id| id.index), silent_for })
        })
        .collect()
}
