//! Opens a notification's secrets and sends one message.

use std::time::Duration;

use model::{State, resource::notification::Notification, sealed::associated};
use provider_sdk::{Fault, Material, notify, notify::NotificationMessage};

use crate::task::SecretCipher;

/// Sends a message and returns the server's response.
pub async fn send_message(
    state: &State,
    secrets: &dyn SecretCipher,
    notification: &Notification,
    message: &NotificationMessage,
    timeout: Duration,
) -> Result<String, Fault> {
    let kind = notify::find_notifier_kind(&notification.kind)
        .map_err(|error| Fault::permanent(error.to_string()))?;
    notify::send(kind, &notification.params, &open_access(state, secrets, notification)?, message, timeout)
        .await
}

/// Decrypts the secrets of a notification.
pub fn open_access(
    state: &State,
    secrets: &dyn SecretCipher,
    notification: &Notification,
) -> Result<Material, Fault> {
    let Some(sealed) = &notification.access else { return Ok(Material::default()) };
    let opened = secrets.open(state, sealed, &associated::notification(&notification.name));
    let open_failed = |error| Fault::retryable(format!("its secrets cannot be opened: {error}"));
    Ok(Material::from_text(opened.map_err(open_failed)?))
}

/// Identifies the cluster by its creation time.
pub fn cluster_id(state: &State) -> String {
    state.founded_at().0.to_string()
}
