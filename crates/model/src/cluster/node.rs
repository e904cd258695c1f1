//! Node addresses and reachability, job assignment, and operators' requests to nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check, join_with_spaces, refuse},
    level::Level,
    name::NodeId,
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::Job,
    refusal::Code,
    table::Row,
    time::Time,
};

/// A node that has announced itself. Raft tracks separately which nodes vote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    /// The address for clients, `host:port`.
    pub client_address: String,
    pub version: String,
    /// Whether the leader can reach the node. Only reachable nodes are assigned work.
    pub reachable: bool,
    /// When the node became unreachable. It is stored, because a new leader would not know.
    pub silent_since: Option<Time>,
}

impl Row for Node {
    type Key = NodeId;
    const TAG: u8 = 13;
}

/// Assigns `job` to one of `nodes` by rendezvous hashing, so that adding or removing a node moves only that node's
/// jobs. The hash includes the number of failed attempts, so that a job does not stay on a node that cannot complete
/// it.
#[must_use]
pub fn assign_node(job: Job, failures: u32, nodes: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    // `rotate_left` moves the count into the high bits, which job numbers do not reach.
    nodes.max_by_key(|node| {
        splitmix64(splitmix64(job.unique_number() ^ u64::from(failures).rotate_left(40)) ^ node.0)
    })
}

/// The finaliser of `SplitMix64` (Steele, Lea, Flood 2014): spreads every input bit over the output.
const fn splitmix64(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnounceNode {
    pub id: NodeId,
    pub client_address: String,
    pub version: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportReachable {
    /// The nodes that the leader can reach, including itself.
    pub nodes: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCluster {
    pub node: NodeId,
    pub change: ClusterChange,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClusterChange {
    TransferLeader,
    /// The node does not vote, and may come back as a learner.
    Rejoin,
    /// The node becomes a voter as soon as it has caught up.
    Promote,
}

impl ClusterChange {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TransferLeader => "transfer-leader",
            Self::Rejoin => "rejoin",
            Self::Promote => "promote",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDebugCollection {
    pub node: NodeId,
    pub reason: String,
}

impl Apply for AnnounceNode {
    fn object(&self) -> String {
        format!("node/{}", self.id)
    }

    fn detail(&self) -> String {
        format!("{} at {}", self.version, self.client_address)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::optional_text("clientAddress", &self.client_address)?;
        check::optional_text("version", &self.version)?;
        if let Some(removal) = state.removal_of(self.id) {
            return refuse(Code::NodeRemoved, format!("`{}` was removed: {}", self.id, removal.reason));
        }
        let old = state.nodes().get(&self.id);
        let node = Node {
            id: self.id,
            client_address: self.client_address.clone(),
            version: self.version.clone(),
            reachable: old.is_some_and(|old| old.reachable),
            silent_since: old.and_then(|old| old.silent_since),
        };
        if old == Some(&node) {
            return Ok(CommandEffect::Unchanged);
        }
        state.cluster.nodes.put(self.id, node);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for ReportReachable {
    fn object(&self) -> String {
        "nodes".to_owned()
    }

    fn detail(&self) -> String {
        join_with_spaces(self.nodes.iter())
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let changed: Vec<_> = state
            .nodes()
            .values()
            .filter(|node| node.reachable != self.nodes.contains(&node.id))
            .map(|node| node.id)
            .collect();
        // `silent_since` is stored from level 3 on.
        let now = (state.level() >= Level::THIRD).then(|| state.now());
        for id in &changed {
            state.cluster.nodes.update(id, |node| {
                node.reachable = !node.reachable;
                node.silent_since = if node.reachable { None } else { now };
            });
            if !self.nodes.contains(id) {
                state.take_over_endings(*id);
            }
        }
        Ok(if changed.is_empty() { CommandEffect::Unchanged } else { CommandEffect::Changed })
    }
}

impl Apply for ChangeCluster {
    fn object(&self) -> String {
        format!("node/{}", self.node)
    }

    fn detail(&self) -> String {
        format!("{}: {}", self.change.as_str(), self.reason)
    }

    /// Audits the request, and for a promotion also clears the node's learner flag. The nodes carry out the change itself.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        // An admitted node may not have announced itself yet.
        if !state.nodes().contains(&self.node) && state.admission_of(self.node).is_none() {
            return refuse(Code::UnknownNode, format!("there is no `{}`", self.node));
        }
        Ok(match self.change {
            ClusterChange::Promote => state.mark_promoted(self.node),
            ClusterChange::TransferLeader | ClusterChange::Rejoin => CommandEffect::Unchanged,
        })
    }
}

impl Apply for RecordDebugCollection {
    fn object(&self) -> String {
        format!("node/{}", self.node)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    /// Only audits the request.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        if !state.nodes().contains(&self.node) {
            return refuse(Code::UnknownNode, format!("there is no `{}`", self.node));
        }
        Ok(CommandEffect::Unchanged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::RotationId;

    #[test]
    fn losing_a_node_moves_only_its_own_jobs() {
        let all = [NodeId(1), NodeId(2), NodeId(3)];
        for id in 0..300 {
            let job = Job::Rotation(RotationId(id));
            let before = assign_node(job, 0, all.into_iter()).unwrap();
            let after = assign_node(job, 0, all.into_iter().filter(|node| *node != NodeId(3))).unwrap();
            assert!(before == after || before == NodeId(3));
        }
    }
}
