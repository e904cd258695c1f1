//! A node's view of itself and its cluster.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    level::Level,
    name::NodeId,
    table::StateDigest,
    time::{Span, Time},
};
use openraft::ServerState;

use crate::{
    context::NodeContext,
    peer::{AdmissionStatus, PeerStatus},
    raft::{LogId, member_addresses},
};

/// The status stops reporting a leader that has been silent for this many maximum election timeouts.
const LEADER_SILENCE_TIMEOUTS: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterNodeStatus {
    pub node: NodeId,
    /// The UUID of this node's storage.
    pub storage: String,
    /// Whether this node may participate with that storage.
    pub admission: AdmissionStatus,
    /// The leader, if this node knows of one and has heard from it recently.
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    pub term: u64,
    /// The index of the last entry in the log.
    pub last_log: Option<u64>,
    /// The index of the last entry that is known to be committed.
    pub committed: Option<u64>,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// The index of the last entry in the newest snapshot.
    pub snapshot: Option<u64>,
    /// The index up to which the log was purged.
    pub purged: Option<u64>,
    /// The number of snapshot frames received from other nodes since startup.
    pub snapshot_frames: u64,
    /// The digest of the state after the entry at `applied`. For a given index it is the same on all nodes.
    pub digest: StateDigest,
    /// The voters; during a change the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// Whether the voters are changing, as far as this node knows. Commits then need a majority of both the old and the
    /// new voters.
    pub voters_changing: bool,
    /// The peer addresses of all members.
    pub members: BTreeMap<NodeId, String>,
    /// The storage UUID of each member.
    pub storages: BTreeMap<NodeId, String>,
    /// The peer statuses that the leader last reported. Empty if this node is the leader; see [`ClusterNodeStatus::peers`].
    pub leader_peer_statuses: BTreeMap<NodeId, PeerStatus>,
    /// The highest feature level supported by this node and by each peer that responds.
    pub feature_levels: BTreeMap<NodeId, Level>,
    /// The status of each peer. Empty unless this node is the leader.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// Free disk space in bytes.
    pub free_bytes: u64,
    /// Whether the disk is so full that proposals are rejected.
    pub disk_full: bool,
    /// How far the wall clock is ahead of the trusted time, in milliseconds, if it is not followed.
    pub clock_offset_ms: Option<i64>,
    /// How far the state's time is ahead of the trusted time. It runs at half speed until that has caught up.
    pub state_lead: Option<Span>,
    /// Whether the members file can be written outside the data directory. The node needs it to find its cluster if the
    /// data directory is lost.
    pub members_file_writable: bool,
    /// When the certificate for the peer port expires.
    pub certificate_expires: Time,
    /// The fatal error that requires this node to stop, if any.
    pub fatal_error: Option<String>,
}

impl ClusterNodeStatus {
    pub(super) fn from_context(context: &NodeContext) -> Self {
        let metrics = context.metrics();
        let index = |id: &Option<LogId>| id.map(|id| id.index);
        let (state, applied) = context.view.state_with_index();
        let reports = context.peer_reports.load();
        let mut levels = reports.levels.clone();
        levels.insert(context.node(), Level::NEWEST);
        let membership = &metrics.membership_config;
        Self {
            node: context.node(),
            storage: context.admission.storage().to_string(),
            admission: context.admission.status(),
            leader: metrics.current_leader.map(NodeId).filter(|leader| is_leader_alive(context, *leader)),
            is_leader: metrics.state == ServerState::Leader,
            term: metrics.current_term,
            last_log: metrics.last_log_index,
            committed: index(&metrics.local_committed),
            applied,
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            snapshot_frames: context.snapshots.frames_received(),
            digest: state.digest(),
            voters: membership.voter_ids().map(NodeId).collect(),
            voters_changing: membership.membership().get_joint_config().len() > 1
                || !membership.voter_ids().eq(metrics.committed_membership_config.voter_ids()),
            members: member_addresses(membership),
            storages: membership
                .nodes()
                .map(|(id, member)| (NodeId(*id), member.storage.to_string()))
                .collect(),
            leader_peer_statuses: reports.leader_peer_statuses.clone(),
            feature_levels: levels,
            peers: context.peer_statuses(&metrics),
            free_bytes: context.space.free_bytes(),
            disk_full: context.space.is_low(),
            clock_offset_ms: context.clock.wall_offset_ms(),
            state_lead: state.now().lead_over(context.clock.now()),
            members_file_writable: context.last_members.is_writable(),
            certificate_expires: context.tls.expires_at(),
            fatal_error: context.fatal.reason(),
        }
    }
}

/// Returns whether `leader` was heard from recently. Raft keeps reporting a failed leader until a new one is elected.
fn is_leader_alive(context: &NodeContext, leader: NodeId) -> bool {
    let max_silence = context.settings.timing.election_max * LEADER_SILENCE_TIMEOUTS;
    leader == context.node() || context.admission.heartbeat.is_within(max_silence)
}
