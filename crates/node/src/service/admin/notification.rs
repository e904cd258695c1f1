//! Sends test notifications.

use std::time::Duration;

use api::{resource::Kind, v1};
use model::command::RecordNotificationDelivery;
use provider_sdk::notify::NotificationMessage;

use super::resource;
use crate::{error::CallError, notification, service::call::ApiCall};

/// Time limit for one message, because the caller waits for it.
const TIMEOUT: Duration = Duration::from_secs(9);

pub(super) async fn test_notification(
    call: &ApiCall,
    request: v1::TestNotificationRequest,
) -> Result<v1::TestNotificationResponse, CallError> {
    call.record_object(Kind::Notification.as_str(), &request.name);
    let (state, keys) = (call.current_state().await?, &*call.context.keys);
    let notifier = state.notifications().get(&api::parse("name", &request.name)?);
    let notifier = notifier.ok_or_else(|| resource::unknown_resource(Kind::Notification, &request.name))?;
    let message = NotificationMessage::test(&notifier.name, notification::cluster_id(&state), call.now());
    let result = notification::send_message(&state, keys, notifier, &message, TIMEOUT).await;
    if result.is_ok() && notifier.failure.is_some() {
        let recovered = RecordNotificationDelivery::empty(notifier.name.clone(), notifier.since);
        // Records that the notification works again. If this fails, the next delivery records it.
        drop(call.context.consensus.propose(call.audit_actor(&state), recovered.into()).await);
    }
    Ok(match result {
        Ok(answer) => v1::TestNotificationResponse { delivered: true, answer },
        Err(fault) => v1::TestNotificationResponse { delivered: false, answer: fault.message },
    })
}
