//! The peer port: how the nodes of a cluster find, authenticate and call each other. The server side is in
//! `node/peer_service.rs`.

mod admission;
mod client;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod heartbeat;
mod message;
mod network;
mod status;
mod survey;
mod tls;
pub(crate) mod wire;

pub use admission::{Admission, ExclusionReason};
pub(crate) use admission::{AdmissionError, PeerAdmission};
pub(crate) use client::{CallError, Peers};
pub(crate) use heartbeat::LastHeartbeat;
pub(crate) use message::{
    MemberView, MembershipRequest, MembershipView, NodeRequest, OperationError, PeerInfo, ProposalResult,
    RejoinResult,
};
pub(crate) use network::{NetworkFactory, read_ahead};
pub use status::PeerStatus;
pub(crate) use status::{PeerReports, peer_statuses};
pub(crate) use survey::{ask_all, ask_until};
pub(crate) use tls::PeerTls;
pub use tls::RefusedPeer;

/// Maximum message size. An append has at most 2 MiB of entries, or a single entry. A snapshot frame has at most 3 MiB.
pub(crate) const MESSAGE_BYTES: usize = 8 * 1024 * 1024;
/// The header that carries the UUID of the storage that a Raft message is addressed to.
pub(crate) const STORAGE_HEADER: &str = "revolve-storage";
