//! The certificate that a port presents. It can be replaced while the port is open.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use rustls::{
    SignatureScheme,
    client::ResolvesClientCert,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};

use crate::{CertificateInfo, TlsError, parse_certificate};

/// The current certificate. Clones share it.
#[derive(Clone, Debug)]
pub struct CertificateResolver(Arc<ArcSwap<CurrentCertificate>>);

#[derive(Debug)]
struct CurrentCertificate {
    certified: Arc<CertifiedKey>,
    info: CertificateInfo,
}

impl CurrentCertificate {
    fn new(certified: CertifiedKey) -> Result<Self, TlsError> {
        let info = parse_certificate(certified.end_entity_cert()?)?;
        Ok(Self { certified: Arc::new(certified), info })
    }
}

impl CertificateResolver {
    pub fn new(certified: CertifiedKey) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(ArcSwap::from_pointee(CurrentCertificate::new(certified)?))))
    }

    /// Open connections stay open. On an error the previous certificate stays in use.
    pub fn replace(&self, certified: CertifiedKey) -> Result<(), TlsError> {
        self.0.store(Arc::new(CurrentCertificate::new(certified)?));
        Ok(())
    }

    #[must_use]
    pub fn certificate_info(&self) -> CertificateInfo {
        self.0.load().info.clone()
    }

    /// Time until renewal, which is due when a third of the lifetime is left. Zero outside the validity period.
    #[must_use]
    pub fn renew_in(&self, now: Duration) -> Duration {
        let current = self.0.load();
        let CertificateInfo { not_before, not_after, .. } = current.info;
        if now < not_before {
            return Duration::ZERO;
        }
        let third = not_after.saturating_sub(not_before) / 3;
        not_after.saturating_sub(third).saturating_sub(now)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.load().certified))
    }
}

impl ResolvesClientCert for CertificateResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.load().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
