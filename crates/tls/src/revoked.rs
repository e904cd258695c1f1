//! The revoked certificates: clients by serial, nodes by name.

use std::{collections::BTreeSet, sync::Arc};

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;

use crate::parse_certificate;

/// The revoked certificates of a port. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct RevocationList(Arc<ArcSwap<RevokedEntries>>);

#[derive(Debug, Default)]
struct RevokedEntries {
    serials: BTreeSet<String>,
    hosts: BTreeSet<String>,
}

impl RevocationList {
    /// Replaces the revoked serials (hexadecimal) and host names.
    pub(crate) fn set(&self, serials: BTreeSet<String>, hosts: BTreeSet<String>) {
        self.0.store(Arc::new(RevokedEntries { serials, hosts }));
    }

    /// Whether the certificate is revoked. One that cannot be parsed counts as revoked.
    #[must_use]
    pub fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        let listed = self.0.load();
        parse_certificate(certificate).map_or(true, |info| {
            listed.serials.contains(&info.serial) || info.hosts.iter().any(|host| listed.hosts.contains(host))
        })
    }
}
