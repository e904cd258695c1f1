//! Membership changes in a simulated cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use model::name::NodeId;
use openraft::{ChangeMembers, async_runtime::WatchReceiver as _};
use uuid::Uuid;

use super::{SimMembership, SimNode, node::NodeInner, time::with_timeout, types::Member};
use crate::peer::RejoinResult;

/// Timeout for one change.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A membership change failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the membership was not changed: {0}")]
pub struct MembershipError(String);

impl SimNode {
    /// Forms a cluster of these voters with their storages. To be called once, on one node.
    ///
    /// # Errors
    /// There is a cluster already.
    pub async fn form_cluster(&self, voters: &BTreeMap<NodeId, Uuid>) -> Result<(), MembershipError> {
        let members: BTreeMap<u64, Member> =
            voters.iter().map(|(id, storage)| (id.0, member(*id, *storage))).collect();
        let raft = self.inner.raft().ok_or_else(not_running)?;
        raft.initialize(members).await.map_err(|error| MembershipError(error.to_string()))
    }

    /// The voters as this node knows them.
    #[must_use]
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.inner.voters()
    }

    /// The membership as this node knows it.
    #[must_use]
    pub fn membership(&self) -> SimMembership {
        self.inner.membership()
    }

    /// Returns how many entries `id` is behind, if this node is the leader and knows.
    #[must_use]
    pub fn lag(&self, id: NodeId) -> Option<u64> {
        self.inner.lag(id)
    }

    /// Replaces the voters, keeping all members. Must be called on the leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, another change is in progress, or the change is not committed in time.
    pub async fn change_voters(&self, voters: &BTreeSet<NodeId>) -> Result<(), MembershipError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters.iter().map(|id| id.0).collect()), true).await
    }

    /// Promotes a learner to voter. Must be called on the leader.
    ///
    /// # Errors
    /// As [`SimNode::change_voters`].
    pub async fn promote(&self, id: NodeId) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddVoterIds([id.0].into()), false).await
    }

    /// Removes a member. Must be called on the leader.
    ///
    /// # Errors
    /// As [`SimNode::change_voters`].
    pub async fn remove_member(&self, id: NodeId) -> Result<(), MembershipError> {
        let is_voter = self.voters().contains(&id);
        let ids = [id.0].into();
        let change =
            if is_voter { ChangeMembers::RemoveVoters(ids) } else { ChangeMembers::RemoveNodes(ids) };
        self.change(change, false).await
    }

    /// Completes a voter change that a previous leader started. Must be called on the leader.
    ///
    /// # Errors
    /// As [`SimNode::change_voters`].
    pub async fn finish_change(&self) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddVoterIds([].into()), false).await
    }

    /// Adds a node with this storage as a learner. Must be called on the leader.
    ///
    /// # Errors
    /// As [`SimNode::change_voters`].
    pub async fn add_learner(&self, id: NodeId, storage: Uuid) -> Result<(), MembershipError> {
        self.change(ChangeMembers::AddNodes([(id.0, member(id, storage))].into()), false).await
    }

    async fn change(&self, change: ChangeMembers<u64, Member>, retain: bool) -> Result<(), MembershipError> {
        self.inner.change(change, retain).await
    }
}

impl NodeInner {
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        self.raft().map(|raft| raft.voter_ids().map(NodeId).collect()).unwrap_or_default()
    }

    fn membership(&self) -> SimMembership {
        let Some(raft) = self.raft() else { return SimMembership::default() };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        SimMembership::from(metrics.membership_config.membership())
    }

    fn lag(&self, id: NodeId) -> Option<u64> {
        let raft = self.raft()?;
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&id.0).copied().flatten()?;
        Some(metrics.last_log_index.unwrap_or_default().saturating_sub(matched.index))
    }

    async fn change(&self, change: ChangeMembers<u64, Member>, retain: bool) -> Result<(), MembershipError> {
        let raft = self.raft().ok_or_else(not_running)?;
        match with_timeout(TIMEOUT, raft.change_membership(change, retain)).await {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(MembershipError(error.to_string())),
            None => Err(MembershipError("not committed in time".into())),
        }
    }

    /// Performs the next step towards making `id` a voter with `storage`, as a real leader does. The simulation itself
    /// promotes learners that have caught up.
    pub(super) async fn rejoin(&self, id: NodeId, storage: Uuid) -> Option<RejoinResult> {
        let progress = self.progress();
        if !progress.is_leader {
            return Some(RejoinResult::NotLeader(progress.leader));
        }
        let voters = self.voters();
        let is_voter = voters.contains(&id);
        match self.membership().storages.get(&id) {
            Some(registered) if *registered == storage && is_voter => return Some(RejoinResult::Voter),
            Some(registered) if *registered == storage => {
                let lag = self.lag(id).unwrap_or_default();
                return Some(RejoinResult::Learner { lag, stays: false });
            }
            Some(_) if is_voter => {
                let reachable = self.reachable_peers();
                let others = voters.iter().filter(|voter| **voter != id);
                let responding =
                    others.filter(|voter| **voter == self.id || reachable.contains(voter)).count();
                if responding < voters.len() / 2 + 1 {
                    return Some(RejoinResult::Refused("too few other voters are reachable".into()));
                }
                self.change(ChangeMembers::RemoveVoters([id.0].into()), false).await.ok()?;
            }
            Some(_) => self.change(ChangeMembers::RemoveNodes([id.0].into()), false).await.ok()?,
            None => {}
        }
        self.change(ChangeMembers::AddNodes([(id.0, member(id, storage))].into()), false).await.ok()?;
        Some(RejoinResult::Learner { lag: 0, stays: false })
    }
}

fn member(id: NodeId, storage: Uuid) -> Member {
    Member { address: format!("{id}:1"), storage }
}

fn not_running() -> MembershipError {
    MembershipError("the node is not running".into())
}
