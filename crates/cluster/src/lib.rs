//! Replicates the state with Raft. The durable log, the applied state, snapshots and the peer network sit behind one
//! handle, [`Cluster`], which proposes commands, reads the state and watches for changes. A write is acknowledged only
//! after a quorum has made it durable. The public API exposes no types of the underlying libraries.

mod background;
mod clock;
mod context;
mod disk;
mod error;
mod fatal;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod log;
mod machine;
mod membership;
#[cfg(all(test, debug_assertions))]
mod mutations;
mod node;
mod peer;
mod raft;
mod replicate;
mod settings;
#[doc(hidden)]
pub mod sim;
mod sync;
pub mod trace;

pub use error::{NodeOperationError, ProposeError, ReadError, StartError};
pub use machine::RaftProgress;
pub use node::{
    Cluster, ClusterNodeStatus, CommittedLog, ComponentReport, InspectError, LoggedCommand, RestoredNode,
    SurvivingNode, create_restored_node, inspect_data_dir, read_surviving_node,
};
pub use peer::{AdmissionStatus, ExclusionReason, PeerStatus, RefusedPeer};
pub use raft::MAX_COMMAND_BYTES;
pub use settings::{ClusterSettings, LogRetention, RaftTiming, RejoinPolicy, StateCheck};

/// Returns the storage UUID of the data directory `data`, for a new node's join request. Creates the directory if
/// needed.
///
/// # Errors
/// Fails if the directory cannot be created or a node has already run on it.
pub fn prepare_fresh_storage(data: &std::path::Path) -> std::io::Result<[u8; 16]> {
    Ok(disk::DataDir::create(data.to_owned())?.unused_storage_id()?.into_bytes())
}
