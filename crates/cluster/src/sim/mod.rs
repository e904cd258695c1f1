//! Simulated nodes: the real Raft core, state machine and admission task, run in virtual time on an in-memory disk and
//! network whose faults the caller controls. For tests only.
//!
//! The module is not behind a feature, because tests would then compile this crate and its dependents a second time.
//! Its futures are compiled where they are awaited, so a program that starts no simulated node does not contain them.

mod admission;
mod disk;
mod log;
mod membership;
mod network;
mod node;
mod runtime;
mod storage;
pub mod time;
mod types;
mod watch;

pub use disk::{CrashLoss, SimDisk};
pub use membership::MembershipError;
pub use network::{LinkQuality, SimNetwork, TrafficStats};
pub use node::{SimClock, SimNode};
pub use uuid::Uuid as Storage;

use std::collections::{BTreeMap, BTreeSet};

use model::{command::StampedCommand, name::NodeId, table::StateDigest};

#[derive(Clone, Debug)]
pub struct CommittedEntry {
    pub index: u64,
    pub term: u64,
    /// Empty for a blank entry or a change of the membership.
    pub commands: Vec<StampedCommand>,
    /// The new membership, if the entry changes it.
    pub membership: Option<SimMembership>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimMembership {
    /// The voters; during a change the old and the new ones, and a majority of each must agree.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The voters and the learners.
    pub members: BTreeSet<NodeId>,
    pub storages: BTreeMap<NodeId, Storage>,
}

/// An entry that was appended to the log of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendedEntry {
    pub index: u64,
    pub term: u64,
    /// The term of the previous entry, or `None` if there is none or it was purged.
    pub previous_term: Option<u64>,
    /// Checksum of its payload.
    pub checksum: u64,
    /// The voters, if the entry is a membership.
    pub voters: Option<Vec<BTreeSet<NodeId>>>,
}

/// A change of the state of a node.
#[derive(Clone, Debug)]
pub struct StateChange {
    /// The index of the last applied entry.
    pub index: u64,
    pub term: u64,
    /// The digest of the state after it.
    pub digest: StateDigest,
    /// Whether the state was installed from another node's snapshot.
    pub installed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    pub is_leader: bool,
}

/// Is notified synchronously of everything that a node does. It must not affect the simulation.
pub trait NodeObserver: Send + Sync + 'static {
    /// An entry was written to the log. It may not be durable yet.
    fn on_appended(&self, node: NodeId, entry: AppendedEntry);

    /// Entries were applied. `entries` reads the unpurged committed entries from this node's log.
    fn on_applied(
        &self,
        node: NodeId,
        applied: StateChange,
        entries: &dyn Fn(u64, u64) -> Vec<CommittedEntry>,
    );

    /// A node has voted for `candidate` in `term`, or acknowledges it as the leader.
    fn on_voted(&self, node: NodeId, term: u64, candidate: NodeId);

    /// The term or the leadership has changed.
    fn on_status_changed(&self, node: NodeId, status: RaftStatus);

    /// The node stopped on its own, which is always a bug.
    fn on_stopped(&self, node: NodeId, reason: &str);
}
