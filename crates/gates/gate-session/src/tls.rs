//! TLS towards callers and towards upstreams.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwapOption;
use aws_lc_rs::digest;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig, crypto::aws_lc_rs::default_provider,
    server::NoServerSessionStorage,
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tls::{CertificateFiles, CertificateResolver, TlsError};
use tokio_rustls::TlsAcceptor;
use x509_parser::{parse_x509_certificate, signature_algorithm::SignatureAlgorithm};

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

/// Returns the `tls-server-end-point` data of RFC 5929: the certificate's digest, using the hash function of its
/// signature but at least SHA-256. Returns `None` for signatures without a hash function, such as Ed25519.
pub fn channel_binding(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let signature = &parsed.signature_algorithm;
    let oid = match SignatureAlgorithm::try_from(signature) {
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        Ok(_) | Err(_) => signature.algorithm.to_id_string(),
    };
    // Each arm lists the OIDs for RSA, for ECDSA, and for the hash parameter of RSA-PSS. The first also covers MD5 and
    // SHA-1.
    let algorithm = match oid.as_str() {
        "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.3.2"
        | "2.16.840.1.101.3.4.2.1"
        | "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.10045.4.1" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, certificate).as_ref().to_vec())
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
