//! Requests sign-in links for the dashboard.

use anyhow::{Context as _, anyhow};
use provider_sdk::http::OutboundHttpClient;
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The node refused the token.
    #[error("{detail}")]
    Refused { detail: String },
    /// The node is unreachable or sent an unusable response, so another node may still work.
    #[error(transparent)]
    Other(#[from] anyhow::Error),
}

/// Requests a dashboard sign-in link for the token from one node.
pub async fn request_sign_in_link(
    http: &OutboundHttpClient,
    address: &str,
    token: &SecretString,
) -> Result<String, LinkError> {
    let address = address.trim_end_matches('/');
    let url = format!("{address}/ui/link");
    let bearer = format!("Bearer {}", token.expose_secret());
    let request = http.request("POST".parse().map_err(anyhow::Error::from)?, &url);
    let reply = http.send(request.header("authorization", bearer)).await;
    let reply = reply.map_err(|fault| anyhow!("failed to reach `{url}`: {fault}"))?;
    let body: Value =
        reply.json().map_err(|_| anyhow!("`{address}` has no dashboard: it runs an older version"))?;
    if !reply.status.is_success() {
        let detail = body["detail"].as_str().unwrap_or("the node refused the request").to_owned();
        return Err(LinkError::Refused { detail });
    }
    let path = body["path"].as_str().context("the response contains no link")?;
    Ok(format!("{address}{path}"))
}
