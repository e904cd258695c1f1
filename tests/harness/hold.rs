//! Generates events on demand by placing and lifting holds on a version, which changes nothing at its target.

use revolve_client::{Client, Error, v1};

/// Puts a version on hold and returns the id with which to lift the hold.
///
/// # Errors
/// If the request fails.
pub async fn hold(client: &Client, credential: &str, version: u32) -> Result<String, Error> {
    let version = v1::VersionRef { credential: credential.to_owned(), version };
    let subject = v1::revocation_subject::Subject::Version(version);
    let request = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject: Some(subject) }),
        reason_code: "hold".into(),
        reason: "measured".into(),
        ..Default::default()
    };
    client.create_revocation(request).await.map(|revocation| revocation.id)
}

/// Lifts a hold.
///
/// # Errors
/// If the request fails.
pub async fn lift(client: &Client, id: String) -> Result<(), Error> {
    client.lift_revocation(v1::LiftRevocationRequest { id, reason: "over".into() }).await.map(drop)
}
