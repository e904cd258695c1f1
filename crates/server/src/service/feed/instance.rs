//! Tracks which instances of a consumer are running: those that read the feed under their name.

use std::{convert::Infallible, time::Duration};

use api::v1;
use model::{
    command::{RemoveInstance, ReportInstance},
    level::Level,
};
use tonic::Request;

use super::{own_consumer, view::View};
use crate::{error::CallError, service::call::Call};

/// How often an open stream checks whether its instance is due to be reported.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The instance that a request names; empty for none.
pub(super) fn named_in<M>(request: &Request<M>) -> String {
    let name = request.metadata().get(api::INSTANCE).and_then(|name| name.to_str().ok());
    name.unwrap_or_default().to_owned()
}

/// Records that the reader of a feed is running, unless that was done recently or the reader is no named instance.
pub(super) async fn report(call: &Call, view: &View, instance: &str) -> Result<(), CallError> {
    let View::Own(consumer) = view else { return Ok(()) };
    if instance.is_empty() || !call.local_state().needs_instance_report(consumer, instance, call.now()) {
        return Ok(());
    }
    call.propose(ReportInstance { consumer: consumer.clone(), instance: instance.to_owned() }).await.map(drop)
}

/// Reports an instance for as long as its stream is open. A failure must not end the stream, which carries revocations.
pub(super) async fn keep_reporting(call: &Call, view: &View, instance: &str) -> Infallible {
    loop {
        let pause = match report(call, view, instance).await {
            Ok(()) => CHECK_INTERVAL,
            Err(error @ CallError::RefusedByModel(_)) => {
                tracing::warn!(%error, "an instance is not counted as running");
                return std::future::pending().await;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to report an instance; retrying");
                RETRY_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

pub(super) async fn leave(
    call: &Call,
    request: v1::LeaveInstanceRequest,
) -> Result<v1::LeaveInstanceResponse, CallError> {
    let consumer = own_consumer(&call.caller)?;
    call.note_object("consumer", consumer.as_str());
    // Below that level no instance is tracked, so there is nothing to remove.
    if call.current_state().await?.level() >= Level::FOURTH {
        call.propose(RemoveInstance { consumer, instance: request.instance }).await?;
    }
    Ok(v1::LeaveInstanceResponse {})
}
