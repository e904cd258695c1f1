//! A running node: startup from disk, the peer service, and the public [`Cluster`] handle.

mod cluster;
mod committed_log;
mod inspect;
mod peer_service;
mod raft_events;
mod recovery;
pub(crate) mod restored_node;
mod start;
mod status;

pub use cluster::Cluster;
pub use committed_log::{CommittedLog, LoggedCommand, SurvivingNode, read_surviving_node};
pub use inspect::{ComponentReport, InspectError, inspect_data_dir};
pub use restored_node::{RestoredNode, create_restored_node};
pub use status::ClusterNodeStatus;
