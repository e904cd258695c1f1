//! TLS for the peer and client ports. Issues certificates under the root key, and renews and revokes them while
//! connections are open. Refuses certificates that are untrusted, expired, revoked or issued for another name.

mod accept;
mod authority;
mod chain;
mod clock;
mod connect;
mod connections;
mod facts;
mod files;
mod own;
mod refused;
mod revoked;
mod setup;
mod spiffe;
mod throttle;
mod trust;

pub use accept::{AcceptOptions, AcceptedConnection, OnRefused, accept};
pub use authority::{Authority, CertificateWithKey, Kind, Leaf, new_serial};
pub use chain::{Chain, verifier_of};
pub use clock::Clock;
pub use connect::Connector;
pub use connections::{Connections, Cut};
pub use facts::{CertificateInfo, facts};
pub use files::{Files, tidy_pem};
pub use own::Own;
pub use refused::{Refusal, refusal};
pub use revoked::RevocationList;
pub use setup::{client_config, server_config};
pub use spiffe::spiffe_client_config;
pub use throttle::Throttle;
pub use trust::Trust;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to derive the CA key from the root key")]
    Derive,
    #[error("failed to create the certificate")]
    Issue(#[from] rcgen::Error),
    /// A certificate signing request is invalid.
    #[error("{0}")]
    Request(&'static str),
    /// A certificate or key cannot be used by rustls.
    #[error("the certificate or its key cannot be used")]
    Use(#[from] rustls::Error),
    #[error("failed to build a verifier from the CA certificates")]
    Trust(#[from] rustls::client::VerifierBuilderError),
    #[error("not a certificate")]
    Unreadable,
    /// A time that a certificate cannot express.
    #[error("the expiry time of the certificate is out of range")]
    Time,
    #[error("`{path}` cannot be read: {problem}")]
    File {
        path: std::path::PathBuf,
        /// The cause. Never includes the file's content.
        problem: String,
    },
    #[error("no root key was given")]
    NoAuthority,
}

#[cfg(test)]
mod tests;
