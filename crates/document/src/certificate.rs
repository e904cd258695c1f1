//! Documents of certificates. They never contain private keys.

use model::{
    access::certificate::{self, RevocationDetails, RevokedNode},
    feed::event::ReasonCode,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{FromRow, Timestamp, field::document, names::names, or_zero};
use api::v1;

document! {
    /// A client certificate, or a node whose certificates are all revoked
    struct Certificate shows v1::Certificate {
        serial: Option<String>,
        node: Option<u64>,
        name: Option<String>,
        recorded: Timestamp = recorded_ms,
        expires: Timestamp = expires_ms,
        revoked: Timestamp = revoked_ms,
        #[schemars(extend("enum" = names!(ReasonCode)))]
        reason_code: Option<String>,
        reason: Option<String>,
        /// Whether the authority that issued the certificate was replaced
        outdated: bool,
    }
}

document! {
    /// A new certificate and the authorities for verifying servers, in PEM format
    struct CertificateIssued shows v1::IssueCertificateResponse {
        serial: String,
        expires: Timestamp = expires_ms,
        certificate: String = certificate_pem,
        ca: String = ca_pem,
        /// After a renewal without a signing request: when to ask again
        check_after_seconds: Option<u32>,
    }
}

document! {
    /// The certificate authorities of the client port, in PEM format
    struct Authorities shows v1::GetAuthoritiesResponse {
        ca: String = ca_pem,
        /// Whether the caller's certificate was issued by the authority that is being replaced
        must_renew: bool,
    }
}

/// A new certificate and its files
#[derive(Debug, Serialize, JsonSchema)]
pub struct IssuedCertificate {
    pub serial: String,
    pub expires: Timestamp,
    pub ca: String,
    pub certificate: String,
    pub key: String,
}

impl FromRow<&certificate::Certificate> for v1::Certificate {
    fn from_row(row: &certificate::Certificate) -> Self {
        Self {
            serial: row.serial.to_string(),
            name: row.name.as_ref().map(ToString::to_string).unwrap_or_default(),
            recorded_ms: row.recorded.0,
            expires_ms: or_zero(row.expires),
            ..revocation_fields(row.revoked.as_ref())
        }
    }
}

impl FromRow<&RevokedNode> for v1::Certificate {
    fn from_row(row: &RevokedNode) -> Self {
        Self { node: row.node.0, name: row.node.to_string(), ..revocation_fields(Some(&row.revoked)) }
    }
}

fn revocation_fields(revoked: Option<&RevocationDetails>) -> v1::Certificate {
    let Some(RevocationDetails { at, code, reason }) = revoked else { return v1::Certificate::default() };
    v1::Certificate {
        revoked_ms: at.0,
        reason_code: code.as_str().to_owned(),
        reason: reason.clone(),
        ..v1::Certificate::default()
    }
}
