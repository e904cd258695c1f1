//! Extracts the fields of a certificate that Revolve needs.

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use x509_parser::{
    extensions::GeneralName,
    prelude::{FromDer as _, X509Certificate},
};

use crate::TlsError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// Its serial in hexadecimal.
    pub serial: String,
    /// Its common name.
    pub name: String,
    /// Its DNS names, without IP addresses.
    pub hosts: Vec<String>,
    /// Its URIs, such as a SPIFFE ID.
    pub uris: Vec<String>,
    /// Since the Unix epoch.
    pub not_before: Duration,
    pub not_after: Duration,
}

/// Parses a certificate without verifying it.
pub fn parse_certificate(certificate: &CertificateDer<'_>) -> Result<CertificateInfo, TlsError> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| TlsError::InvalidCertificate)?;
    let (mut hosts, mut uris) = (Vec::new(), Vec::new());
    let alternatives = parsed.subject_alternative_name().map_err(|_| TlsError::InvalidCertificate)?;
    for name in alternatives.iter().flat_map(|extension| &extension.value.general_names) {
        if let GeneralName::DNSName(host) = name {
            hosts.push((*host).to_owned());
        }
        if let GeneralName::URI(uri) = name {
            uris.push((*uri).to_owned());
        }
    }
    let name =
        parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default();
    let seconds = |timestamp: i64| Duration::from_secs(u64::try_from(timestamp).unwrap_or_default());
    Ok(CertificateInfo {
        serial: hex(parsed.raw_serial()),
        name: name.to_owned(),
        hosts,
        uris,
        not_before: seconds(parsed.validity().not_before.timestamp()),
        not_after: seconds(parsed.validity().not_after.timestamp()),
    })
}

fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}
