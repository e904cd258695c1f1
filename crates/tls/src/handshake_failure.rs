//! Classifies failed handshakes, with a code for the audit log and a readable message.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeFailure {
    /// A stable code.
    pub code: &'static str,
    pub message: String,
}

/// Returns why the handshake failed, or `None` if the peer only disconnected.
#[must_use]
#[expect(clippy::wildcard_enum_match_arm, reason = "the other rustls variants share one code")]
pub fn classify_handshake_error(error: &io::Error) -> Option<HandshakeFailure> {
    let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let code = match tls_error? {
        Error::NoCertificatesPresented => "tls_no_certificate",
        Error::InvalidCertificate(problem) => certificate_error_code(problem),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => "tls_plaintext",
        Error::AlertReceived(alert) => alert_code(*alert),
        _ => "tls_failed",
    };
    Some(HandshakeFailure { code, message: error.to_string() })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other rustls variants share one code")]
fn certificate_error_code(problem: &CertificateError) -> &'static str {
    match problem {
        CertificateError::Revoked => "tls_revoked",
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "tls_expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => "tls_not_yet_valid",
        CertificateError::UnknownIssuer | CertificateError::BadSignature => "tls_unknown_authority",
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "tls_wrong_name"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "tls_wrong_purpose"
        }
        _ => "tls_bad_certificate",
    }
}

/// Returns the code for an alert with which the peer refused the handshake.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other rustls variants share one code")]
fn alert_code(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateRequired => "tls_no_certificate",
        AlertDescription::CertificateRevoked => "tls_revoked",
        AlertDescription::CertificateExpired => "tls_expired",
        AlertDescription::UnknownCA => "tls_unknown_authority",
        _ => "tls_failed",
    }
}
