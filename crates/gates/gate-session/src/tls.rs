//! TLS towards callers and towards upstreams.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwapOption;
use postgres_scram::channel_binding;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider,
    server::NoServerSessionStorage,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tls::{CertificateFiles, CertificateResolver, TlsError};
use tokio_rustls::TlsAcceptor;

use crate::config::ListenerTls;

/// The TLS configuration of a listener or an upstream is unusable.
#[derive(Debug, thiserror::Error)]
pub enum TlsConfigError {
    #[error("`{}` cannot be read: {error}", .path.display())]
    ReadCa { path: PathBuf, error: io::Error },
    #[error("`{}` contains no CA certificate in PEM format", .0.display())]
    InvalidCa(PathBuf),
    #[error("`key` does not belong to the first certificate in `cert`")]
    KeyMismatch,
    #[error(transparent)]
    Load(TlsError),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

impl From<TlsError> for TlsConfigError {
    fn from(error: TlsError) -> Self {
        if matches!(error, TlsError::Rustls(rustls::Error::InconsistentKeys(_))) {
            return Self::KeyMismatch;
        }
        Self::Load(error)
    }
}

/// Builds a client configuration that trusts the CAs in `cacert`, or the system's CAs by default.
pub fn upstream_tls_config(cacert: Option<&Path>) -> Result<ClientConfig, TlsConfigError> {
    let mut roots = RootCertStore::empty();
    if let Some(path) = cacert {
        let pem = fs::read(path).map_err(|error| TlsConfigError::ReadCa { path: path.to_owned(), error })?;
        let invalid = || TlsConfigError::InvalidCa(path.to_owned());
        for certificate in CertificateDer::pem_slice_iter(&tls::normalize_pem(&pem)) {
            roots.add(certificate.map_err(|_| invalid())?).map_err(|_| invalid())?;
        }
        if roots.is_empty() {
            return Err(invalid());
        }
    } else {
        // Having no system CAs is not an error here: a plaintext upstream needs none, and a handshake reports the
        // unknown issuer.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

impl ListenerTls {
    /// Whether the certificate has expired at `now`, the time since the Unix epoch.
    pub fn has_expired(&self, now: Duration) -> Result<bool, TlsConfigError> {
        Ok(CertificateResolver::new(self.files.load()?)?.certificate_info().not_after < now)
    }
}

/// A listener's certificate, which can be reloaded while the listener runs.
pub struct ListenerCertificate {
    files: CertificateFiles,
    resolver: CertificateResolver,
    acceptor: TlsAcceptor,
    binding: ArcSwapOption<Vec<u8>>,
}

impl ListenerCertificate {
    pub fn load(tls: &ListenerTls, alpn: &str) -> Result<Self, TlsConfigError> {
        let certified = tls.files.load()?;
        let binding = ArcSwapOption::from_pointee(certified.cert.first().and_then(channel_binding));
        let resolver = CertificateResolver::new(certified)?;
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions()?;
        let builder = if tls.client_certificates {
            // Only the cluster knows the identities' CAs.
            builder.with_client_cert_verifier(Arc::new(tls::KeyPossessionVerifier))
        } else {
            builder.with_no_client_auth()
        };
        let mut config = builder.with_cert_resolver(Arc::new(resolver.clone()));
        config.alpn_protocols = vec![alpn.into()];
        // Disable session resumption, so that every connection proves possession of its key.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { files: tls.files.clone(), resolver, acceptor: Arc::new(config).into(), binding })
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }

    pub fn channel_binding(&self) -> Option<Arc<Vec<u8>>> {
        self.binding.load_full()
    }

    pub fn reload(&self) -> Result<(), TlsConfigError> {
        let certified = self.files.load()?;
        let binding = certified.cert.first().and_then(channel_binding);
        self.resolver.replace(certified)?;
        self.binding.store(binding.map(Arc::new));
        Ok(())
    }
}
