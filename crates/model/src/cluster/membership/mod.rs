//! Admitted nodes, removed nodes and join tokens. Raft itself tracks which nodes vote.

mod commands;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    name::{JoinTokenName, NodeId},
    table::Row,
    time::Time,
};

pub use commands::*;

/// The admission and removal of a node. A founding node has no row until it is removed. The row of a removed node is
/// kept forever, so that its id is never reused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub id: NodeId,
    /// `None` for a founding node.
    pub admission: Option<NodeAdmission>,
    pub removal: Option<NodeRemoval>,
}

impl Row for Membership {
    type Key = NodeId;
    const TAG: u8 = 22;
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAdmission {
    pub at: Time,
    /// The UUID of the storage that the node joined with.
    pub storage: [u8; 16],
    /// The address for other nodes, `host:port`.
    pub peer_address: String,
    /// Whether it stays a learner until an operator promotes it.
    pub learner: bool,
    /// `None` if the root key alone admitted the node.
    pub token: Option<JoinTokenName>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRemoval {
    pub at: Time,
    pub reason: String,
}

/// A single-use token that admits a node. Only the hash of its secret is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub name: JoinTokenName,
    /// SHA-256 of the secret, which has 256 random bits.
    pub hash: [u8; 32],
    pub issued_by: String,
    pub issued: Time,
    pub expires: Time,
    /// The node that joined with it.
    pub used_by: Option<NodeId>,
    pub revoked: Option<Time>,
}

impl Row for JoinToken {
    type Key = JoinTokenName;
    const TAG: u8 = 23;
}

impl JoinToken {
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        self.used_by.is_none() && self.revoked.is_none() && now < self.expires
    }
}

impl State {
    /// Removal is permanent, and the ids are never reused.
    #[cfg(test)]
    pub(crate) fn removed_nodes(&self) -> impl Iterator<Item = (NodeId, &NodeRemoval)> {
        self.memberships()
            .values()
            .filter_map(|membership| Some((membership.id, membership.removal.as_ref()?)))
    }

    #[must_use]
    pub fn removal_of(&self, node: NodeId) -> Option<&NodeRemoval> {
        self.memberships().get(&node)?.removal.as_ref()
    }

    /// The id for the first node after a restore: `wanted`, unless that is 0 or the cluster would refuse it.
    #[must_use]
    pub fn usable_node_id(&self, wanted: NodeId) -> NodeId {
        let is_usable =
            wanted.0 > 0 && self.removal_of(wanted).is_none() && !self.revoked_nodes().contains(&wanted);
        let highest_revoked = self.revoked_nodes().keys().next_back().copied().unwrap_or_default();
        if is_usable { wanted } else { NodeId(self.highest_node_id(highest_revoked).0.saturating_add(1)) }
    }

    /// `None` for founding and removed nodes.
    #[must_use]
    pub fn admission_of(&self, node: NodeId) -> Option<&NodeAdmission> {
        let membership = self.memberships().get(&node)?;
        if membership.removal.is_some() { None } else { membership.admission.as_ref() }
    }
}
