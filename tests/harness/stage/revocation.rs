//! Revokes the stage's credential and tracks the progress of the revocation.

use revolve_client::v1;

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

/// Waits until the status of a revocation satisfies `condition`, and returns it.
pub async fn wait_for_revocation_state(
    stage: &Deployment,
    id: &str,
    what: &str,
    condition: impl Fn(&v1::GetRevocationResponse) -> bool,
) -> v1::GetRevocationResponse {
    eventually(format!("{id} to reach the expected state: {what}"), WITHIN, async || {
        let response = stage.client.get_revocation(v1::GetRevocationRequest { id: id.into() }).await;
        let response = response.map_err(|error| error.to_string())?;
        if condition(&response) { Ok(response) } else { Err(format!("{response:?}")) }
    })
    .await
}

/// The receipt that shows what a consumer has received and enforced.
pub fn receipt<'a>(status: &'a v1::GetRevocationResponse, consumer: &str) -> Option<&'a v1::ReceiptStanding> {
    status.receipts.iter().find(|row| row.consumer == consumer)
}
