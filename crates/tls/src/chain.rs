//! Verifies a client's certificate chain.

use std::{sync::Arc, time::Duration};

use rustls::{
    RootCertStore,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, UnixTime, pem::PemObject as _},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
};

use crate::TlsError;

#[derive(Clone, Debug)]
pub struct CertificateChain {
    pub leaf: CertificateDer<'static>,
    pub intermediates: Vec<CertificateDer<'static>>,
}

impl CertificateChain {
    /// Whether the chain is valid under one of `authorities` (PEM) at `now`, the time since the Unix epoch.
    #[must_use]
    pub fn is_issued_by(&self, authorities: &str, now: Duration) -> bool {
        let now = UnixTime::since_unix_epoch(now);
        build_client_verifier([authorities])
            .is_ok_and(|verifier| verifier.verify_client_cert(&self.leaf, &self.intermediates, now).is_ok())
    }
}

/// Builds a verifier that checks client certificates against `authorities` (PEM).
///
/// # Errors
/// [`TlsError`] if they contain no certificate, or if one cannot be parsed.
pub fn build_client_verifier<'a>(
    authorities: impl IntoIterator<Item = &'a str>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut roots = RootCertStore::empty();
    for text in authorities {
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            roots.add(certificate.map_err(|_| TlsError::InvalidCertificate)?)?;
        }
    }
    let provider = Arc::new(default_provider());
    Ok(WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()?)
}
