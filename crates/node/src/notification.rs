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
    let access = match &notification.access {
        None => Material::default(),
        Some(sealed) => {
            let opened = secrets.open(state, sealed, &associated::notification(&notification.name));
            let open_failed = |error| Fault::retryable(format!("its secrets cannot be opened: {error}"));
            Material::from_text(opened.map_err(open_failed)?)
        }
    };
    notify::send(kind, &notification.params, &access, message, timeout).await
}

/// Identifies the cluster by its creation time.
pub fn cluster_id(state: &State) -> String {
    state.founded_at().0.to_string()
}
