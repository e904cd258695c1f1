//! Revoking the credential, and following the revocation.

use client::v1;

use super::{CREDENTIAL, Deployment, WITHIN};
use crate::eventually;

/// Revokes the credential, and returns the id of the revocation.
pub async fn revoke(stage: &Deployment, code: &str, ack_within_ms: u64) -> String {
    let subject = v1::revocation_subject::Subject::Credential(CREDENTIAL.into());
    let request = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject { subject: Some(subject) }),
        reason_code: code.into(),
        reason: "found in a public repository".into(),
        ack_within_ms,
    };
    stage.client.create_revocation(request).await.unwrap().id
}

/// The status of a revocation, once it is as `awaited`.
pub async fn seen(
    stage: &Deployment,
    id: &str,
    what: &str,
    awaited: impl Fn(&v1::GetRevocationResponse) -> bool,
) -> v1::GetRevocationResponse {
    eventually(format!("{id} to be seen: {what}"), WITHIN, async || {
        let answer = stage.client.get_revocation(v1::GetRevocationRequest { id: id.into() }).await;
        let answer = answer.map_err(|error| error.to_string())?;
        if awaited(&answer) { Ok(answer) } else { Err(format!("{answer:?}")) }
    })
    .await
}

/// What a consumer has received and enforced.
pub fn receipt<'a>(status: &'a v1::GetRevocationResponse, consumer: &str) -> Option<&'a v1::ReceiptStanding> {
    status.receipts.iter().find(|row| row.consumer == consumer)
}
