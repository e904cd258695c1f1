//! Access control: tokens, client certificates, scopes, remote workers and policy decisions.

pub mod certificate;
pub mod decision;
pub(crate) mod purpose;
mod record;
pub mod renewal;
mod repeated_reads;
mod replay;
mod role;
pub mod scope;
pub mod store_scan;
pub mod token;
pub mod worker;

pub use record::*;
pub use repeated_reads::*;

use crate::table::group::owned_tables;

owned_tables! {
    (access):
    pub tokens: token::Token;
    /// Client certificates, keyed by serial.
    pub certificates: certificate::Certificate;
    pub revoked_nodes: certificate::RevokedNode;
    /// Recently evaluated requests, keyed by hour and request hash.
    pub recorded_requests: decision::RecordedRequest;
    pub(crate) networks: worker::WorkerNetwork;
    /// Keyed by account.
    pub(crate) scan_failures: store_scan::ScanFailures;
}
