//! The demo consumer: follows the feed, logs in with each new version and acknowledges it.

use revolve_client::{
    Client, ReceiptStage, SubscribeOptions, Update,
    v1::{Event, EventKind, GetSecretRequest},
};
use tokio::sync::mpsc;

use super::target::DemoSession;

/// The same in every run, so that a cluster whose data was kept does not wait for the previous run's instance.
const INSTANCE: &str = "demo-app-1";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerAction {
    /// The consumer logged in with a version and acknowledged it.
    Switched { version: u32 },
    /// The consumer acknowledged the revocation of a version.
    AcknowledgedRevocation { version: u32 },
    /// The consumer failed to handle an event.
    Failed(String),
}

impl std::fmt::Display for ConsumerAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Switched { version } => write!(f, "logged in with v{version} and acknowledged it"),
            Self::AcknowledgedRevocation { version } => {
                write!(f, "acknowledged the revocation of v{version}")
            }
            Self::Failed(problem) => write!(f, "FAILED: {problem}"),
        }
    }
}

pub async fn run(client: Client, port: u16, actions: mpsc::Sender<ConsumerAction>) {
    let mut feed = client.subscribe_as(INSTANCE, SubscribeOptions::default());
    let mut session = None;
    loop {
        let update = match feed.next().await {
            Ok(update) => update,
            Err(error) => {
                if actions.send(ConsumerAction::Failed(error.to_string())).await.is_err() {
                    return;
                }
                continue;
            }
        };
        let Update::Event(event) = update else { continue };
        let (stage, action) = match handle_event(&client, port, &event, &mut session).await {
            Ok(action) => (ReceiptStage::Enforced, action),
            Err(error) => (ReceiptStage::Failed, Some(ConsumerAction::Failed(format!("{error:#}")))),
        };
        let acknowledged =
            client.acknowledge_as(INSTANCE, stage, [event.revision..=event.revision], "").await;
        let action = match acknowledged {
            Ok(_) => action,
            Err(error) => Some(ConsumerAction::Failed(error.to_string())),
        };
        if let Some(action) = action
            && actions.send(action).await.is_err()
        {
            return;
        }
    }
}

async fn handle_event(
    client: &Client,
    port: u16,
    event: &Event,
    session: &mut Option<DemoSession>,
) -> anyhow::Result<Option<ConsumerAction>> {
    match event.kind() {
        EventKind::CredentialRotated | EventKind::CredentialRestored => {
            let secret = client.get_secret(GetSecretRequest { credential: event.credential.clone() }).await?;
            *session = Some(DemoSession::open(port, &secret.username, &secret.password.into()).await?);
            Ok(Some(ConsumerAction::Switched { version: secret.version }))
        }
        EventKind::CredentialRevoked => {
            Ok(Some(ConsumerAction::AcknowledgedRevocation { version: event.version }))
        }
        EventKind::HoldLifted | EventKind::GrantEnded | EventKind::Unspecified => Ok(None),
    }
}
