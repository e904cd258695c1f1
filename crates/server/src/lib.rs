//! A Revolve node: configuration, authentication, services, reconcilers and dashboard. It authorizes calls and audits
//! refusals. The `model` crate makes the decisions, and `workers` acts on targets.

mod auth;
mod boot;
pub mod config;
pub mod consensus;
mod dashboard;
mod error;
pub mod evidence;
mod files;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod join;
pub mod keys;
pub mod logs;
pub mod pki;
pub mod reconcile;
pub mod restore;
mod service;
#[cfg(test)]
mod testing;
pub mod time_zones;
mod trace;
mod transport;
pub mod version;

pub use auth::claims;
pub use boot::{init, node};
pub use cluster::trace::TARGET as TRACE_TARGET;
pub use files::{owner, text};
#[cfg(test)]
use providers as _;
pub use restore::{consumer_file, ledger_file};

/// The backup file format.
pub mod backup {
    pub use workers::{
        RootKey,
        backup::{BackupError, BackupInfo, Reader},
    };
}

/// Access to the data directory of a stopped node.
pub mod offline {
    pub use cluster::{Part, examine};
}

/// Certificates and keys as PEM.
pub mod pem {
    pub use tls::{CertificateInfo, facts, tidy_pem};
}
