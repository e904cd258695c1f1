//! Cleans up after a run of `revolve dev --gate` that kept its data.

use anyhow::{Context as _, bail};
use api::v1;
use revolve_client::Client;

/// The consumer that the demo's gate runs as.
pub const CONSUMER: &str = "demo-gate";

/// Removes the gate of a previous run from the saved state, because rotations would wait for it.
pub async fn remove_previous_gate(admin: &Client) -> anyhow::Result<()> {
    let kind = v1::ResourceKind::Consumer.into();
    match admin.resource(v1::GetResourceRequest { kind, name: CONSUMER.into() }).await {
        Ok(_) => {}
        Err(revolve_client::Error::Refused(refused)) if refused.code == "unknown_consumer" => return Ok(()),
        Err(error) => bail!("failed to look up the previous run's gate: {error}"),
    }
    let tokens = admin.tokens(v1::ListTokensRequest::default()).await?.tokens;
    for token in tokens.into_iter().filter(|token| token.consumer == CONSUMER && token.revoked_ms == 0) {
        let request = v1::RevokeTokenRequest { name: token.name, reason: "its run has ended".into() };
        admin.revoke_token(request).await.context("failed to revoke the token of the previous run's gate")?;
    }
    let request = v1::RemoveResourceRequest { kind, name: CONSUMER.into() };
    admin.remove_resource(request).await.map(drop).context("failed to remove the previous run's gate")
}
