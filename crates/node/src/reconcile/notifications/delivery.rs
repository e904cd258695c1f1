//! Opens a notification's secrets and sends its messages.

use std::time::Duration;

use model::{
    State,
    command::RecordNews,
    resource::notification::{FindingChanges, Notification},
    sealed::associated,
    time::Time,
};
use provider_sdk::{
    Fault, Material, notify,
    notify::{Message, Sender},
    outbound::Outbound,
};

use super::round::Round;
use crate::reconcile::task::Secrets;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends as many changes as fit in one round, and returns the result to commit.
pub(crate) async fn tell(
    state: &State,
    secrets: &dyn Secrets,
    row: &Notification,
    changes: FindingChanges,
    now: Time,
) -> RecordNews {
    let mut round = Round::new(row, changes, sender(state), now);
    while let Some(message) = round.next_message() {
        round.answered(send(state, secrets, row, &message, TIMEOUT).await.map(drop));
    }
    round.record(rand::random())
}

/// Sends a message and returns the server's response.
pub(crate) async fn send(
    state: &State,
    secrets: &dyn Secrets,
    row: &Notification,
    message: &Message,
    timeout: Duration,
) -> Result<String, Fault> {
    let kind = notify::kind(&row.kind).map_err(|error| Fault::permanent(error.to_string()))?;
    let access = match &row.access {
        None => Material::default(),
        Some(sealed) => {
            let opened = secrets.open(state, sealed, &associated::notification(&row.name));
            let open_failed = |error| Fault::retryable(format!("its secrets cannot be opened: {error}"));
            Material::from_text(opened.map_err(open_failed)?)
        }
    };
    notify::send(kind, &row.params, &access, message, timeout).await
}

/// Identifies the cluster by its creation time.
pub(crate) fn cluster(state: &State) -> String {
    state.founded().0.to_string()
}

fn sender(state: &State) -> Sender {
    // The wrapped data key is random and not secret. A restored cluster has the same one, but a different restore time.
    let key = state.data_key().map_or(&[][..], |key| &key.wrapped);
    let restored = state.restoration().get(&0).map_or(0, |row| row.at.0);
    let link = Outbound::installed().dashboard_url.as_ref().map(|url| format!("{url}/findings"));
    Sender { cluster: cluster(state), unique: [key, &restored.to_be_bytes()].concat(), link }
}
