//! The cluster as one node sees it.

use std::{collections::BTreeSet, time::Duration};

use cluster::ClusterNodeStatus;
use model::{
    State,
    level::Level,
    name::NodeId,
    table::StateDigest,
    time::{Span, Time},
};

use super::readiness;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The node whose view this is.
    pub node: NodeId,
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    /// The other nodes that responded recently. Only the leader knows them.
    pub reachable: BTreeSet<NodeId>,
    pub term: u64,
    pub last_log: u64,
    pub applied: u64,
    /// Digest of the state at `applied`.
    pub digest: StateDigest,
    pub members: Vec<ClusterMemberView>,
    /// Why this node is not ready; empty when it is.
    pub unready_reasons: Vec<String>,
    pub disk_full: bool,
    /// The offset of this node's wall clock from the cluster's time in milliseconds, while the wall clock is being
    /// ignored.
    pub clock_offset_ms: Option<i64>,
    /// How far the state's time is ahead of this node's clock. It runs at half speed until that has caught up.
    pub state_lead: Option<Span>,
    /// When the certificate of the peer port expires.
    pub certificate_expires: Time,
    /// Whether a change of the voters is in progress.
    pub is_changing_voters: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMemberView {
    pub id: NodeId,
    pub peer_address: String,
    pub voter: bool,
    /// The UUID of the member's storage, as recorded in the membership.
    pub storage: String,
    /// The last log entry that the member is known to have. This and the next two fields are `None` until the leader
    /// has reported them.
    pub matched: Option<u64>,
    /// Time since the member last responded to the leader.
    pub silent_for: Option<Duration>,
    pub reachable: Option<bool>,
    /// The highest feature level that the member supports. Known only while it responds.
    pub level: Option<Level>,
}

impl ClusterView {
    /// The time of this node's clock when the cluster's time is `now`.
    #[must_use]
    pub fn real_time(&self, now: Time) -> Time {
        Time(now.0.saturating_sub(self.state_lead.unwrap_or_default().0))
    }

    /// Whether `node` is reachable, as far as this node can tell. The committed state alone is not enough: it is
    /// meaningless while there is no leader, and a leader that cannot commit cannot update it. So the leader's latest
    /// report counts too.
    #[must_use]
    pub fn can_reach(&self, state: &State, node: NodeId) -> bool {
        let is_silent =
            || self.members.iter().any(|member| member.id == node && member.reachable == Some(false));
        let is_reachable_in_state = || state.nodes().get(&node).is_some_and(|record| record.reachable);
        node == self.node || (self.leader.is_some() && is_reachable_in_state() && !is_silent())
    }

    pub(crate) fn highest_id(&self) -> NodeId {
        self.members.iter().map(|member| member.id).max().unwrap_or_default()
    }
}

impl From<ClusterNodeStatus> for ClusterView {
    fn from(status: ClusterNodeStatus) -> Self {
        let peers = if status.is_leader { &status.peers } else { &status.leader_peer_statuses };
        let member = |(id, peer_address): (&NodeId, &String)| ClusterMemberView {
            id: *id,
            peer_address: peer_address.clone(),
            voter: status.voters.contains(id),
            storage: status.storages.get(id).cloned().unwrap_or_default(),
            matched: peers.get(id).and_then(|peer| peer.matched),
            silent_for: peers.get(id).and_then(|peer| peer.silent_for),
            reachable: peers.get(id).map(|peer| peer.reachable),
            level: status.feature_levels.get(id).copied(),
        };
        Self {
            node: status.node,
            leader: status.leader,
            is_leader: status.is_leader,
            reachable: status.peers.iter().filter(|(_, peer)| peer.reachable).map(|(id, _)| *id).collect(),
            term: status.term,
            last_log: status.last_log.unwrap_or_default(),
            applied: status.applied.unwrap_or_default(),
            digest: status.digest,
            unready_reasons: readiness::unready_reasons(&status, false),
            disk_full: status.disk_full,
            members: status.members.iter().map(member).collect(),
            clock_offset_ms: status.clock_offset_ms,
            state_lead: status.state_lead,
            certificate_expires: status.certificate_expires,
            is_changing_voters: status.voters_changing,
        }
    }
}

#[cfg(test)]
mod tests {
    use model::command::{AnnounceNode, ReportReachable};

    use super::*;
    use crate::{consensus::Consensus as _, testing::FakeCluster};

    #[tokio::test]
    async fn a_leader_that_cannot_commit_still_reports_unreachable_nodes() {
        let (cluster, other) = (FakeCluster::new(), NodeId(2));
        let announce = AnnounceNode { id: other, client_address: "b:1".into(), version: "1".into() };
        cluster.apply("test", announce.into()).unwrap();
        let reachable =
            |reachable| ClusterMemberView { id: other, reachable, ..ClusterMemberView::default() };
        let view = |leader, member| ClusterView {
            node: NodeId(1),
            leader,
            members: vec![member],
            ..ClusterView::default()
        };
        let known_leader = Some(NodeId(1));
        assert!(
            !view(known_leader, reachable(Some(true))).can_reach(&cluster.local(), other),
            "not committed yet"
        );
        cluster.apply("test", ReportReachable { nodes: [NodeId(1), other].into() }.into()).unwrap();
        let state = cluster.local();
        assert!(view(known_leader, reachable(Some(true))).can_reach(&state, other));
        assert!(
            view(known_leader, reachable(None)).can_reach(&state, other),
            "the leader has not reported yet"
        );
        assert!(
            !view(known_leader, reachable(Some(false))).can_reach(&state, other),
            "unresponsive since the commit"
        );
        assert!(!view(None, reachable(None)).can_reach(&state, other));
        assert!(view(None, reachable(None)).can_reach(&state, NodeId(1)), "a node always reaches itself");
    }
}
