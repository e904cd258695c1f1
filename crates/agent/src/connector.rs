//! The connection to the cluster, which the caller provides.

use std::path::Path;

use revolve_client::{Client, ClientCertificate};

use crate::{AgentError, RenewedFiles};

/// Provides the connection to the cluster. Tokens and certificates are replaced while the agent runs, so each call
/// must read them again, and prefer a certificate file's [`RenewedFiles::replacement_of`] if it exists.
pub trait Connector {
    fn connect(&self) -> Result<Client, AgentError>;

    fn addresses(&self) -> &[String];

    /// The file that the token is read from, if there is one.
    fn token_file(&self) -> Option<&Path>;

    /// Where renewed versions of the certificate files are kept.
    fn renewed_files(&self) -> &RenewedFiles;

    /// The trusted CA certificates in PEM format.
    fn ca(&self) -> Result<Option<String>, AgentError>;

    fn ca_file(&self) -> Option<&Path>;

    fn client_certificate(&self) -> Result<Option<ClientCertificate>, AgentError>;

    fn client_certificate_file(&self) -> Option<&Path>;
}
