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
mod handshake_failure;
mod resolver;
mod revoked;
mod setup;
mod throttle;
mod trust;
mod verifiers;

pub use accept::{AcceptOptions, AcceptedConnection, OnRefused, accept};
pub use authority::{Authority, AuthorityKind, CertificateSpec, CertificateWithKey, new_serial};
pub use chain::{CertificateChain, build_client_verifier};
pub use clock::CertificateClock;
pub use connect::TrackedTlsConnector;
pub use connections::{ConnectionTracker, TrackedStream};
pub use facts::{CertificateInfo, parse_certificate};
pub use files::{CertificateFiles, normalize_pem};
pub use handshake_failure::{HandshakeFailure, classify_handshake_error};
pub use resolver::CertificateResolver;
pub use revoked::RevocationList;
pub use setup::{client_config, server_config};
pub use throttle::LogThrottle;
pub use trust::TrustStore;
pub use verifiers::{AnyHostVerifier, KeyPossessionVerifier, spiffe_client_config};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("failed to derive the CA key from the root key")]
    KeyDerivation,
    #[error("failed to create the certificate")]
    Issue(#[from] rcgen::Error),
    /// A certificate signing request is invalid.
    #[error("{0}")]
    InvalidSigningRequest(&'static str),
    /// A certificate or key cannot be used by rustls.
    #[error("the certificate or its key cannot be used")]
    Rustls(#[from] rustls::Error),
    #[error("failed to build a verifier from the CA certificates")]
    BuildVerifier(#[from] rustls::client::VerifierBuilderError),
    #[error("not a certificate")]
    InvalidCertificate,
    /// A time that a certificate cannot express.
    #[error("the expiry time of the certificate is out of range")]
    TimeOutOfRange,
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
