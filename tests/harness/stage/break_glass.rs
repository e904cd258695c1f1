//! The people who request, approve and review break-glass grants.

use revolve_client::{Client, v1};
use secrecy::SecretString;

use super::{Deployment, GROUP, Login, TARGET, WITHIN};
use crate::{eventually, retry_expecting_success};

/// For tests that wait until a grant expires.
pub const SHORT_GRANT_MS: u64 = 25_000;

/// Clients for the users who take part in a grant.
pub struct People {
    /// Requests grants.
    pub alice: Client,
    /// The same user with a second token, which may approve other users' requests.
    pub alice_approving: Client,
    /// Approves, denies and reviews grants.
    pub bob: Client,
}

impl People {
    /// Creates the users' tokens and clients.
    pub async fn create(stage: &Deployment) -> Self {
        let client = async |name: &str, principal: &str, role: &str| {
            let token: SecretString = stage.cluster.token(name, principal, role).await;
            stage.cluster.client(token)
        };
        Self {
            alice: client("alice", "alice", "operator").await,
            alice_approving: client("alice-approver", "alice", "approver").await,
            bob: client("bob", "bob", "approver").await,
        }
    }

    /// Requests a grant for `duration_ms`, and returns its id.
    pub async fn request(&self, duration_ms: u64) -> String {
        send_with_retry("a grant", async || self.alice.request_grant(grant_request(duration_ms)).await)
            .await
            .id
    }

    /// Requests and approves a grant, waits until it is active, and returns its id and login.
    pub async fn activate_grant(&self, duration_ms: u64) -> (String, Login) {
        let id = self.request(duration_ms).await;
        let approve = || v1::ApproveGrantRequest { id: id.clone() };
        send_with_retry("an approval", async || match self.bob.approve_grant(approve()).await {
            // The first attempt succeeded, but its response was lost.
            Err(error) if error.refused().is_some_and(|it| it.code == "wrong_stage") => Ok(()),
            response => response.map(drop),
        })
        .await;
        eventually("the grant to be active", WITHIN, async || {
            let grant = grant(&self.bob, &id).await.map_err(|error| error.to_string())?;
            if grant.stage == "active" { Ok(()) } else { Err(format!("{grant:?}")) }
        })
        .await;
        let reveal = || v1::RevealGrantRequest { id: id.clone() };
        let secret = send_with_retry("the secret", async || self.alice.reveal_grant(reveal()).await).await;
        (id, Login { version: 0, username: secret.username, password: secret.password })
    }
}

/// A valid request for the role [`GROUP`].
pub fn grant_request(duration_ms: u64) -> v1::RequestGrantRequest {
    v1::RequestGrantRequest {
        target: TARGET.into(),
        role: GROUP.into(),
        duration_ms,
        ticket: "INC-4711".into(),
        reason: "orders are stuck".into(),
    }
}

/// Fetches a grant.
pub async fn grant(client: &Client, id: &str) -> Result<v1::Grant, revolve_client::Error> {
    let response = client.get_grant(v1::GetGrantRequest { id: id.into() }).await?;
    Ok(response.grant.expect("the response should contain the grant"))
}

/// Retries a request until the cluster responds.
///
/// # Panics
///
/// Panics immediately if the cluster refuses the request.
async fn send_with_retry<T>(what: &str, send: impl AsyncFn() -> Result<T, revolve_client::Error>) -> T {
    retry_expecting_success(what, WITHIN, send).await
}

/// Waits until the grant is verified to have ended and is awaiting review, and returns it.
pub async fn wait_for_grant_end(stage: &Deployment, client: &Client, id: &str) -> v1::Grant {
    eventually("the grant to await review", WITHIN, async || {
        let grant = stage.call_with_retry("the grant", async || grant(client, id).await).await;
        if grant.stage == "awaiting-review" { Ok(grant) } else { Err(format!("{grant:?}")) }
    })
    .await
}
