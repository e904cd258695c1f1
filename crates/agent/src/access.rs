//! Keeps the agent's own token and certificates valid.

use std::{path::Path, time::Duration};

use client::v1::{RenewTokenRequest, RenewTokenResponse};

use crate::{AgentError, Connector, certificates, clock};

const MAX_TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TOKEN_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Renews the token and the client certificate, and updates the trusted CAs. Runs until dropped.
pub async fn maintain_cluster_access(connector: &impl Connector, state_dir: &Path) {
    tokio::join!(certificates::run_renewal_loop(connector, state_dir), renew_token(connector));
}

/// Renews the token in the last third of its lifetime. Runs until dropped.
async fn renew_token(connector: &impl Connector) {
    let mut last_expiry = None;
    loop {
        let renewal =
            async { Ok::<_, AgentError>(connector.connect()?.renew_token(RenewTokenRequest {}).await?) };
        let wait = match renewal.await {
            // The token never expires.
            Ok(RenewTokenResponse { expires_ms: 0 }) => return std::future::pending().await,
            Ok(RenewTokenResponse { expires_ms }) => {
                if last_expiry.is_some_and(|last_expiry| last_expiry < expires_ms) {
                    tracing::info!(
                        "the token was renewed and is valid until {}",
                        clock::format_time(expires_ms)
                    );
                }
                last_expiry = Some(expires_ms);
                Duration::from_millis(expires_ms.saturating_sub(clock::now_ms()) / 4)
            }
            Err(error) => {
                tracing::warn!("failed to renew the token: {error}");
                TOKEN_RETRY_DELAY
            }
        };
        tokio::time::sleep(wait.clamp(MIN_TOKEN_CHECK_INTERVAL, MAX_TOKEN_CHECK_INTERVAL)).await;
    }
}
