//! Assembles a running node from the `node` crate, the reconcilers, the HTTP API and the dashboard, and serves its
//! client port. It also creates and restores a node's data directory.

mod boot;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod grpc;
mod health;
pub mod owner;
pub mod restore;

pub use ::node::{
    auth::claims, config, evidence, features, files::text, join, keys, ledger_file, logs, pki, time_zones,
    version,
};
pub use boot::{init, node, probe_certificates};
pub use cluster::trace::TARGET as TRACE_TARGET;
#[cfg(test)]
use provider_registry as _;
pub use restore::consumer_file;

/// The backup file format.
pub mod backup {
    pub use workers::{
        RootKey,
        backup::{BackupError, BackupInfo, BackupReader},
    };
}

pub use workers::root_key;

/// Access to the data directory of a stopped node.
pub mod offline {
    pub use cluster::{ComponentReport, inspect_data_dir};
}

/// Certificates and keys as PEM.
pub mod pem {
    pub use tls::{CertificateInfo, normalize_pem, parse_certificate};
}
