//! The peer port: how the nodes of a cluster find, authenticate and call each other. The server side is in
//! `node/peer_service.rs`.

mod admission;
mod client;
mod commit_notice;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod heartbeat;
mod message;
mod network;
mod poll;
mod status;
mod tls;
pub(crate) mod wire;

pub(crate) use admission::{AdmissionError, PeerAdmission};
pub use admission::{AdmissionStatus, ExclusionReason};
pub(crate) use client::{CallError, PeerClients};
pub(crate) use commit_notice::CommitNotices;
pub(crate) use heartbeat::LastHeartbeat;
pub(crate) use message::{
    MemberView, MembershipRequest, MembershipView, NodeRequest, OperationError, PeerInfo, ProposalResult,
    RejoinResult,
};
pub(crate) use network::{NetworkFactory, stream_snapshot};
pub(crate) use poll::{poll_all_peers, poll_peers_until};
pub use status::PeerStatus;
pub(crate) use status::{PeerReports, peer_statuses};
pub(crate) use tls::PeerTls;
pub use tls::RefusedPeer;

/// Maximum message size. An append has at most 2 MiB of entries, or a single entry. A snapshot frame has at most 3 MiB.
pub(crate) const MAX_MESSAGE_BYTES: usize = 8 * 1024 * 1024;
/// The header that carries the UUID of the storage that a Raft message is addressed to.
pub(crate) const STORAGE_HEADER: &str = "revolve-storage";
