//! The people who request, approve and review break-glass grants.

use client::{Client, v1};
use secrecy::SecretString;

use super::{Deployment, GROUP, Login, TARGET, WITHIN};
use crate::{eventually, granted};

/// For tests that wait until a grant expires.
pub const SHORT_GRANT_MS: u64 = 25_000;

/// Who takes part.
pub struct People {
    /// Asks.
    pub alice: Client,
    /// The same person with another token, which could approve others.
    pub alice_approving: Client,
    /// Decides and reviews.
    pub bob: Client,
}

impl People {
    /// Those who take part on this stage.
    pub async fn of(stage: &Deployment) -> Self {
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
        asked("a grant", async || self.alice.request_grant(grant_request(duration_ms)).await).await.id
    }

    /// A grant in force, and the login it gives.
    pub async fn granted(&self, duration_ms: u64) -> (String, Login) {
        let id = self.request(duration_ms).await;
        let approve = || v1::ApproveGrantRequest { id: id.clone() };
        asked("an approval", async || match self.bob.approve_grant(approve()).await {
            // The first try was carried out, and its answer lost.
            Err(error) if error.refused().is_some_and(|it| it.code == "wrong_stage") => Ok(()),
            answer => answer.map(drop),
        })
        .await;
        eventually("the grant to be active", WITHIN, async || {
            let grant = grant(&self.bob, &id).await.map_err(|error| error.to_string())?;
            if grant.stage == "active" { Ok(()) } else { Err(format!("{grant:?}")) }
        })
        .await;
        let reveal = || v1::RevealGrantRequest { id: id.clone() };
        let secret = asked("the secret", async || self.alice.reveal_grant(reveal()).await).await;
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

/// The grant as it stands.
pub async fn grant(client: &Client, id: &str) -> Result<v1::Grant, client::Error> {
    let answer = client.get_grant(v1::GetGrantRequest { id: id.into() }).await?;
    Ok(answer.grant.expect("the answer holds the grant"))
}

/// Asks until the cluster answers.
///
/// # Panics
///
/// At once when it refuses.
async fn asked<T>(what: &str, ask: impl AsyncFn() -> Result<T, client::Error>) -> T {
    granted(what, WITHIN, ask).await
}

/// The grant, once its end is proven and it waits for a review.
pub async fn ended(stage: &Deployment, client: &Client, id: &str) -> v1::Grant {
    eventually("the grant to be over", WITHIN, async || {
        let grant = stage.asked("the grant", async || grant(client, id).await).await;
        if grant.stage == "awaiting-review" { Ok(grant) } else { Err(format!("{grant:?}")) }
    })
    .await
}
