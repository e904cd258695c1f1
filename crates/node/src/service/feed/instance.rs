//! Tracks the running instances of a consumer. An instance counts as running while it reads the feed under its name.

use std::{convert::Infallible, time::Duration};

use api::v1;
use model::{
    caps,
    command::{ConnectInstance, ConsumerAck, RemoveInstance, ReportInstance},
    feed::{budget::InstanceConnection, unnamed_streams::StatedUse},
    level::Level,
    name::CredentialName,
};
use tokio::{sync::Notify, time::sleep};
use tonic::Request;

use super::{caller_consumer, view::FeedView};
use crate::{error::CallError, service::call::ApiCall};

/// How often an open stream checks that its instance is still recorded as connected.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the first events wait for the connection to be recorded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the instance name from the request's metadata, or an empty string.
pub(super) fn instance_name<M>(request: &Request<M>) -> String {
    let name = request.metadata().get(api::INSTANCE).and_then(|name| name.to_str().ok());
    name.unwrap_or_default().to_owned()
}

/// Builds the report for the instance that reads a feed. Returns `None` unless the reader is a named instance.
pub(super) fn instance_report<M>(request: &Request<M>, view: &FeedView) -> Option<ReportInstance> {
    let FeedView::Own(consumer) = view else { return None };
    let instance = Some(instance_name(request)).filter(|name| !name.is_empty())?;
    // Without a valid list, rotations of every credential wait for this instance, which is the safe default.
    Some(ReportInstance { consumer: consumer.clone(), instance, credentials: used_credentials(request) })
}

/// Returns the credentials that a reader lists, or none if the list is invalid or too long to record.
pub(super) fn used_credentials<M>(request: &Request<M>) -> Vec<CredentialName> {
    followed_credentials(request)
        .filter(|names| names.len() <= caps::MAX_INSTANCE_CREDENTIALS)
        .unwrap_or_default()
}

pub(super) fn stated_use<M>(request: &Request<M>) -> StatedUse {
    if request.metadata().get(api::INSTANCE_CREDENTIALS).is_none_or(|list| list.as_bytes().is_empty()) {
        StatedUse::Unknown
    } else if used_credentials(request).is_empty() {
        StatedUse::All
    } else {
        StatedUse::Listed
    }
}

/// Returns the credentials that the request's metadata lists, if the list is valid.
pub(super) fn followed_credentials<M>(request: &Request<M>) -> Option<Vec<CredentialName>> {
    let list = request.metadata().get(api::INSTANCE_CREDENTIALS)?.to_str().ok()?;
    list.split(',').map(|name| name.trim().parse().ok()).collect()
}

/// Acknowledges for an instance that uses only the `followed` credentials, and returns the consumer's cursor.
pub(super) async fn acknowledge_followed(
    call: &ApiCall,
    ack: ConsumerAck,
    instance: String,
    followed: &[CredentialName],
) -> Result<u64, CallError> {
    let state = call.current_state().await?;
    let mut cursor = state.consumers().get(&ack.consumer).map_or(0, |consumer| consumer.enforced.cursor());
    for ranges in state.ranges_for_credentials(&ack, followed).chunks(caps::MAX_ACK_RANGES) {
        let part = ConsumerAck { ranges: ranges.to_vec(), ..ack.clone() };
        cursor = call.context.feed_batches.acknowledge(part, instance.clone()).await?;
    }
    Ok(cursor)
}

/// Records that an instance is running, unless that was done recently.
pub(super) async fn report_instance(call: &ApiCall, reader: &ReportInstance) -> Result<(), CallError> {
    if !call.local_state().needs_instance_report(reader, call.now()) {
        return Ok(());
    }
    call.propose(reader.clone()).await.map(drop)
}

/// Builds the command that records a new stream. Returns `None` unless the reader is a named instance.
pub(super) fn new_stream(request: &Request<v1::WatchRequest>, view: &FeedView) -> Option<ConnectInstance> {
    let program = request.metadata().get(api::INSTANCE_PROGRAM).and_then(|it| it.to_str().ok()?.parse().ok());
    let connection = InstanceConnection::Stream(rand::random());
    Some(ConnectInstance {
        reader: instance_report(request, view)?,
        connection,
        replays_feed: request.get_ref().after_revision == 0,
        program: program.unwrap_or(0),
    })
}

/// Keeps an instance recorded as connected while `events` runs. A failure to record it must not close the stream, which
/// carries revocations.
pub(super) async fn while_connected<T>(
    call: &ApiCall,
    stream: Option<ConnectInstance>,
    events: impl Future<Output = T>,
) -> T {
    let Some(stream) = stream else { return events.await };
    let _connection = call.context.connections.track(&stream.reader, stream.connection);
    let attempted = Notify::new();
    // Delay the first events until the connection is recorded, because the instance reacts to them at once.
    let events = async {
        tokio::select! {
            () = attempted.notified() => {}
            () = sleep(RECORD_TIMEOUT) => {}
        }
        events.await
    };
    tokio::select! {
        biased;
        never = keep_recorded(call, stream, &attempted) => match never {},
        end = events => end,
    }
}

async fn keep_recorded(call: &ApiCall, mut stream: ConnectInstance, attempted: &Notify) -> Infallible {
    let key = (stream.reader.consumer.clone(), stream.reader.instance.clone());
    let (mut is_recorded, mut was_lost) = (false, false);
    loop {
        // Record the instance again only if it is missing at two checks in a row, because one that has just left is about to
        // close its stream.
        let is_lost = call.local_state().instances().get(&key).is_none_or(|it| it.status.is_gone(call.now()));
        if is_lost && was_lost {
            is_recorded = false;
        }
        was_lost = is_lost && is_recorded;
        let result = if !call.local_state().has_restart_budget() {
            report_instance(call, &stream.reader).await
        } else if is_recorded {
            Ok(())
        } else {
            call.propose(stream.clone()).await.map(|_| is_recorded = true)
        };
        attempted.notify_one();
        // `replays_feed` tells the model that the instance's receipts came from an earlier process. By the next attempt,
        // this process may have sent its own.
        stream.replays_feed = false;
        match result {
            Ok(()) => {}
            Err(error @ CallError::RefusedByModel(_)) => {
                tracing::warn!(%error, "failed to record the instance as running");
                std::future::pending::<Infallible>().await;
            }
            Err(error) => tracing::debug!(%error, "failed to report an instance; retrying"),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

pub(super) async fn leave_instance(
    call: &ApiCall,
    request: v1::LeaveInstanceRequest,
) -> Result<v1::LeaveInstanceResponse, CallError> {
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    // Below feature level 4 instances are not tracked, so there is nothing to remove.
    if call.current_state().await?.level() >= Level::FOURTH {
        call.propose(RemoveInstance { consumer, instance: request.instance }).await?;
    }
    Ok(v1::LeaveInstanceResponse {})
}
