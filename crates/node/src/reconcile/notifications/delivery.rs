//! Opens a notification's secrets and sends its messages.

use std::time::Duration;

use model::{
    State,
    command::RecordNotificationDelivery,
    resource::notification::{FindingChanges, Notification},
    sealed::associated,
    time::Time,
};
use provider_sdk::{
    Fault, Material, notify,
    notify::{NotificationMessage, SenderInfo},
    outbound::OutboundSettings,
};

use super::round::DeliveryRound;
use crate::reconcile::task::SecretCipher;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends as many changes as fit in one round, and returns the result to commit.
pub(crate) async fn deliver_changes(
    state: &State,
    secrets: &dyn SecretCipher,
    row: &Notification,
    changes: FindingChanges,
    now: Time,
) -> RecordNotificationDelivery {
    let mut round = DeliveryRound::new(row, changes, build_sender(state), now);
    while let Some(message) = round.next_message() {
        round.handle_result(send_message(state, secrets, row, &message, TIMEOUT).await.map(drop));
    }
    round.into_record(rand::random())
}

/// Sends a message and returns the server's response.
pub(crate) async fn send_message(
    state: &State,
    secrets: &dyn SecretCipher,
    row: &Notification,
    message: &NotificationMessage,
    timeout: Duration,
) -> Result<String, Fault> {
    let kind = notify::find_notifier_kind(&row.kind).map_err(|error| Fault::permanent(error.to_string()))?;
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
pub(crate) fn cluster_id(state: &State) -> String {
    state.founded_at().0.to_string()
}

fn build_sender(state: &State) -> SenderInfo {
    // The wrapped data key is random and not secret. A restored cluster has the same one, but a different restore time.
    let key = state.active_data_key().map_or(&[][..], |key| &key.wrapped);
    let restored = state.restoration().get(&0).map_or(0, |row| row.at.0);
    let link = OutboundSettings::installed().dashboard_url.as_ref().map(|url| format!("{url}/findings"));
    SenderInfo { cluster: cluster_id(state), unique_id: [key, &restored.to_be_bytes()].concat(), link }
}
