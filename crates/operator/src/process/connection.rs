//! The operator's connection to Revolve.

use std::{
    path::Path,
    sync::{Mutex, PoisonError},
};

use agent::{AgentError, Connector, RenewedFiles};
use revolve_client::{Client, ClientCertificate, WorkloadLogin};

/// The trusted CAs and the client certificate.
type TlsFiles = (Option<String>, Option<String>);

/// Signs in as the operator. It reuses its client, and so its token, until a certificate changes.
pub(super) struct SignedInConnector<'a, C> {
    inner: &'a C,
    login: WorkloadLogin,
    current: Mutex<Option<(TlsFiles, Client)>>,
}

impl<'a, C: Connector> SignedInConnector<'a, C> {
    pub(super) const fn new(inner: &'a C, login: WorkloadLogin) -> Self {
        Self { inner, login, current: Mutex::new(None) }
    }

    /// Returns the client certificate if it is newer than the mounted file.
    pub(super) fn renewed_certificate(&self) -> Result<Option<String>, AgentError> {
        let Some(path) = self.client_certificate_file() else { return Ok(None) };
        self.renewed_files()
            .replacement_of(path)
            .map_err(|error| AgentError::Read { path: path.to_owned(), error })
    }
}

impl<C: Connector> Connector for SignedInConnector<'_, C> {
    fn connect(&self) -> Result<Client, AgentError> {
        let files = (self.ca()?, self.client_certificate()?.map(|pair| pair.certificate));
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = current.as_ref().filter(|(used, _)| *used == files) {
            return Ok(client.clone());
        }
        let client = self.inner.connect()?.with_workload_login(self.login.clone());
        *current = Some((files, client.clone()));
        Ok(client)
    }

    fn addresses(&self) -> &[String] {
        self.inner.addresses()
    }

    fn token_file(&self) -> Option<&Path> {
        None
    }

    fn renewed_files(&self) -> &RenewedFiles {
        self.inner.renewed_files()
    }

    fn ca(&self) -> Result<Option<String>, AgentError> {
        self.inner.ca()
    }

    fn ca_file(&self) -> Option<&Path> {
        self.inner.ca_file()
    }

    fn client_certificate(&self) -> Result<Option<ClientCertificate>, AgentError> {
        self.inner.client_certificate()
    }

    fn client_certificate_file(&self) -> Option<&Path> {
        self.inner.client_certificate_file()
    }
}
