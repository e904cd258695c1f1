//! Sends the messages that report a notification's changes.

use std::time::Duration;

use model::{
    State,
    command::RecordNotificationDelivery,
    resource::notification::{FindingChanges, Notification},
    time::Time,
};
use node::{
    notification::{cluster_id, send_message},
    task::SecretCipher,
};
use provider_sdk::outbound::OutboundSettings;

use super::message::SenderInfo;
use super::round::DeliveryRound;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends as many changes as fit in one round, and returns the result to commit.
pub(crate) async fn deliver_changes(
    state: &State,
    secrets: &dyn SecretCipher,
    notification: &Notification,
    changes: FindingChanges,
    now: Time,
) -> RecordNotificationDelivery {
    let mut round = DeliveryRound::new(notification, changes, build_sender(state), now);
    while let Some(message) = round.next_message() {
        round.handle_result(send_message(state, secrets, notification, &message, TIMEOUT).await.map(drop));
    }
    round.into_record(rand::random())
}

fn build_sender(state: &State) -> SenderInfo {
    // The wrapped data key is random and not secret. A restored cluster has the same one, but a different restore time.
    let key = state.active_data_key().map_or(&[][..], |key| &key.wrapped);
    let restored_at = state.restoration().get(&0).map_or(0, |restore| restore.at.0);
    let link = OutboundSettings::installed().dashboard_url.as_ref().map(|url| format!("{url}/findings"));
    SenderInfo { cluster: cluster_id(state), unique_id: [key, &restored_at.to_be_bytes()].concat(), link }
}
