//! The feed, which notifies consumers of changes and accepts their receipts.

pub mod checkpoint;
mod connections;
mod cursor;
mod delivery;
mod instance;
mod new_login;
mod poll;
mod restart;
pub mod signals;
mod signing_key;
pub mod snapshot;
pub mod status_list;
#[doc(hidden)]
#[allow(clippy::unwrap_used, reason = "only tests use it")]
pub mod test_receiver;
pub mod view;
mod watch;
pub(crate) mod webhooks;

use std::{sync::Arc, time::Duration};

use api::v1;
pub(crate) use checkpoint::CheckpointCache;
pub use checkpoint::sign_snapshot;
pub(crate) use connections::InstanceConnections;
use document::FieldError;
use model::{
    access::token::Role,
    caps,
    command::{ConsumerAck, ReportBlocker},
    evidence::AckBasis,
    feed::{budget::InstanceConnection, unnamed_streams::StatedUse},
    name::ConsumerName,
    refusal::Code,
};
pub(crate) use new_login::NewLoginTests;
pub use poll::PollOptions;
pub(crate) use poll::PollResult;
use tonic::{Request, Response, Status};
use v1::{
    checkpoint_service_server::{CheckpointService, CheckpointServiceServer},
    feed_service_server::{FeedService, FeedServiceServer},
    instance_service_server::{InstanceService, InstanceServiceServer},
    turn_service_server::{TurnService, TurnServiceServer},
};
use view::FeedView;

use crate::{
    auth::{authenticator::Caller, permission::Action},
    error::CallError,
    service::{
        admin::token,
        call::ApiCall,
        context::ServiceContext,
        stream::{self, ResponseStream},
    },
};

/// Large enough for an acknowledgement with the maximum number of ranges.
const MAX_REQUEST_BYTES: usize = 256 << 10;
/// Default time between heartbeats, and its limits.
const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(10);
const HEARTBEAT_MIN: Duration = Duration::from_secs(1);
const HEARTBEAT_MAX: Duration = Duration::from_secs(300);

pub struct FeedHandler {
    context: Arc<ServiceContext>,
}

impl FeedHandler {
    pub const fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }

    #[must_use]
    pub fn grpc_server(context: Arc<ServiceContext>) -> FeedServiceServer<Self> {
        FeedServiceServer::new(Self::new(context))
            .max_decoding_message_size(MAX_REQUEST_BYTES)
            .max_encoding_message_size(api::MESSAGE_BYTES)
    }

    #[must_use]
    pub fn checkpoint_grpc_server(context: Arc<ServiceContext>) -> CheckpointServiceServer<Self> {
        CheckpointServiceServer::new(Self::new(context)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    #[must_use]
    pub fn turn_grpc_server(context: Arc<ServiceContext>) -> TurnServiceServer<Self> {
        TurnServiceServer::new(Self::new(context)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    #[must_use]
    pub fn instance_grpc_server(context: Arc<ServiceContext>) -> InstanceServiceServer<Self> {
        InstanceServiceServer::new(Self::new(context)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

impl FeedHandler {
    /// Returns the next events to a reader that polls instead of keeping a stream open.
    pub async fn poll(&self, request: Request<PollOptions>) -> Result<PollResult, Status> {
        let (call, view) = self.authorize_reader(&request, |options| &options.watch).await?;
        // A long poll counts against the stream limit, not the call limit.
        let call = call.without_slot();
        let reader = instance::instance_report(&request, &view);
        let _connection =
            reader.as_ref().map(|it| self.context.connections.track(it, InstanceConnection::Polling));
        let _unnamed = if let (FeedView::Own(consumer), None) = (&view, &reader)
            && !request.metadata().contains_key(api::UNTRACKED)
        {
            let connections = &self.context.connections;
            Some(connections.track_unnamed(consumer, &call.address, true, StatedUse::Unknown, Vec::new()))
        } else {
            None
        };
        if let Some(reader) = &reader
            && let Err(error) = instance::report_instance(&call, reader).await
        {
            tracing::warn!(%error, "failed to record the instance as running");
        }
        if request.metadata().contains_key(api::RENEW_TOKEN) {
            extend_token(&call).await;
        }
        poll::poll_events(&call, &view, request.into_inner()).await.map_err(|error| call.error_status(&error))
    }

    /// Returns a snapshot and the subscription's digest, for a reader that has lost its position.
    pub async fn get_snapshot(
        &self,
        request: Request<PollOptions>,
    ) -> Result<(v1::Snapshot, String), Status> {
        let (call, view) = self.authorize_reader(&request, |options| &options.watch).await?;
        poll::get_snapshot(&call, &view).await.map_err(|error| call.error_status(&error))
    }

    async fn authorize_reader<M>(
        &self,
        request: &Request<M>,
        watch: impl Fn(&M) -> &v1::WatchRequest + Sync,
    ) -> Result<(ApiCall, FeedView), Status> {
        let watch = watch(request.get_ref());
        let action = |caller: &Caller| {
            if is_own_feed(caller, watch) { Action::WatchOwnFeed } else { Action::WatchAnyFeed }
        };
        let call = self
            .context
            .authorize_as((request.metadata(), request.extensions()), Action::WatchOwnFeed, Some(&action))
            .await?;
        let view = requested_view(&call.caller, watch).map_err(|error| call.error_status(&error))?;
        Ok((call, view))
    }
}

async fn extend_token(call: &ApiCall) {
    if let Err(error) = token::extend_if_due(call).await {
        tracing::warn!(%error, "failed to renew the reader's token");
    }
}

async fn keep_extending_token(call: &ApiCall, interval: Duration) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(interval).await;
        extend_token(call).await;
    }
}

impl FeedService for FeedHandler {
    type WatchStream = ResponseStream<v1::WatchResponse>;

    api::rpc_method!(FeedHandler::watch(v1::WatchRequest) -> ResponseStream<v1::WatchResponse> = FeedHandler::handle_watch);
    api::rpc_method!(FeedHandler::acknowledge(v1::AcknowledgeRequest) -> v1::AcknowledgeResponse = FeedHandler::handle_acknowledge);
}

impl CheckpointService for FeedHandler {
    api::rpc_method!(FeedHandler::get_checkpoint(v1::GetCheckpointRequest) -> v1::GetCheckpointResponse = FeedHandler::handle_get_checkpoint);
}

impl TurnService for FeedHandler {
    api::rpc_method!(FeedHandler::take_turn(v1::TakeTurnRequest) -> v1::TakeTurnResponse = FeedHandler::handle_take_turn);
}

impl InstanceService for FeedHandler {
    api::rpc_method!(FeedHandler::leave(v1::LeaveInstanceRequest) -> v1::LeaveInstanceResponse = FeedHandler::handle_leave);
}

impl FeedHandler {
    async fn handle_watch(
        &self,
        request: Request<v1::WatchRequest>,
    ) -> Result<Response<ResponseStream<v1::WatchResponse>>, Status> {
        let (call, view) = self.authorize_reader(&request, |watch| watch).await?;
        let connect = instance::new_stream(&request, &view);
        let (stated_use, credentials) =
            (instance::stated_use(&request), instance::used_credentials(&request));
        let renews_token = request.metadata().contains_key(api::RENEW_TOKEN);
        let request = request.into_inner();
        let heartbeat = match request.heartbeat_ms {
            0 => DEFAULT_HEARTBEAT,
            ms => Duration::from_millis(ms).clamp(HEARTBEAT_MIN, HEARTBEAT_MAX),
        };
        stream::open_stream(call, |call, sender| async move {
            let _unnamed = if let (FeedView::Own(consumer), None) = (&view, &connect) {
                let connections = &call.context.connections;
                Some(connections.track_unnamed(consumer, &call.address, false, stated_use, credentials))
            } else {
                None
            };
            let events = watch::stream_feed(
                Arc::clone(&call),
                view.clone(),
                request.after_revision,
                heartbeat,
                stated_use,
                sender,
            );
            tokio::select! {
                biased;
                never = keep_extending_token(&call, heartbeat), if renews_token => match never {},
                end = instance::while_connected(&call, connect, events) => end,
            }
        })
    }

    async fn handle_acknowledge(
        &self,
        request: Request<v1::AcknowledgeRequest>,
    ) -> Result<Response<v1::AcknowledgeResponse>, Status> {
        let call = self.context.authorize(&request, Action::Acknowledge).await?;
        call.respond(acknowledge_events(&call, request).await)
    }

    async fn handle_get_checkpoint(
        &self,
        request: Request<v1::GetCheckpointRequest>,
    ) -> Result<Response<v1::GetCheckpointResponse>, Status> {
        let request = request.map(|v1::GetCheckpointRequest { consumer, all }| v1::WatchRequest {
            consumer,
            all,
            ..Default::default()
        });
        let (call, view) = self.authorize_reader(&request, |watch| watch).await?;
        call.respond(poll::get_checkpoint(&call, &view).await)
    }

    async fn handle_take_turn(
        &self,
        request: Request<v1::TakeTurnRequest>,
    ) -> Result<Response<v1::TakeTurnResponse>, Status> {
        let call = self.context.authorize(&request, Action::Acknowledge).await?;
        call.respond(restart::take_turn(&call, request.into_inner()).await)
    }

    async fn handle_leave(
        &self,
        request: Request<v1::LeaveInstanceRequest>,
    ) -> Result<Response<v1::LeaveInstanceResponse>, Status> {
        let call = self.context.authorize(&request, Action::Acknowledge).await?;
        call.respond(instance::leave_instance(&call, request.into_inner()).await)
    }
}

/// The token determines the consumer, so a request cannot acknowledge for another one.
async fn acknowledge_events(
    call: &ApiCall,
    request: Request<v1::AcknowledgeRequest>,
) -> Result<v1::AcknowledgeResponse, CallError> {
    let (instance, followed) = (instance::instance_name(&request), instance::followed_credentials(&request));
    let request = request.into_inner();
    let consumer = caller_consumer(&call.caller)?;
    call.record_object("consumer", consumer.as_str());
    if request.ranges.len() > caps::MAX_ACK_RANGES {
        let problem =
            format!("has {} entries; the maximum is {}", request.ranges.len(), caps::MAX_ACK_RANGES);
        return Err(FieldError::new("ranges", problem).with_code(Code::TooLong).into());
    }
    if request.detail.len() > caps::TEXT_BYTES {
        let problem = format!("has {} bytes; the maximum is {}", request.detail.len(), caps::TEXT_BYTES);
        return Err(FieldError::new("detail", problem).with_code(Code::TooLong).into());
    }
    let (is_enforced, state) = (request.stage() == v1::ReceiptStage::Enforced, call.local_state());
    let has_basis = is_enforced && state.keeps_evidence();
    let ranges = request.ranges.iter().map(|range| {
        // Enforcing the snapshot that follows a restore also covers every earlier revision.
        let covers_earlier = is_enforced && snapshot::spans_restore(&state, range.first, range.last);
        (if covers_earlier { 1 } else { range.first }, range.last)
    });
    let has_blocker = request.stage() == v1::ReceiptStage::Received && !request.detail.is_empty();
    let blocker =
        (has_blocker && !instance.is_empty() && state.has_restart_budget()).then(|| ReportBlocker {
            consumer: consumer.clone(),
            instance: instance.clone(),
            reason: request.detail.clone(),
        });
    let acknowledgement = ConsumerAck {
        consumer,
        basis: if has_basis { AckBasis::from_detail(&request.detail) } else { AckBasis::Unstated },
        receipt: document::consumer::receipt(request.stage, request.detail)?,
        ranges: ranges.collect(),
    };
    drop(state);
    super::key_ring::check_may_acknowledge(call, &acknowledgement).await?;
    // An acknowledgement without ranges goes to the model unchanged, which refuses it.
    let enforced_up_to = match followed {
        Some(followed) if !acknowledgement.ranges.is_empty() => {
            instance::acknowledge_followed(call, acknowledgement, instance, &followed).await?
        }
        _ => call.context.feed_batches.acknowledge(acknowledgement, instance).await?,
    };
    // The receipt is committed, so a reason that cannot be recorded must not fail the call.
    if let Some(blocker) = blocker
        && let Err(error) = call.propose(blocker).await
    {
        tracing::debug!(%error, "failed to record why an instance is waiting");
    }
    Ok(v1::AcknowledgeResponse { enforced_up_to })
}

fn is_own_feed(caller: &Caller, request: &v1::WatchRequest) -> bool {
    let names_itself =
        || caller.consumer.as_ref().is_some_and(|consumer| consumer.as_str() == request.consumer);
    matches!(caller.role, Role::Consumer) && !request.all && (request.consumer.is_empty() || names_itself())
}

fn requested_view(caller: &Caller, request: &v1::WatchRequest) -> Result<FeedView, CallError> {
    if is_own_feed(caller, request) {
        return Ok(FeedView::Own(caller_consumer(caller)?));
    }
    match (request.consumer.as_str(), request.all) {
        ("", true) => Ok(FeedView::All),
        ("", false) => {
            Err(FieldError::new("consumer", "use a consumer's token, name a consumer, or set `all`").into())
        }
        (name, false) => Ok(FeedView::Observed(document::parse("consumer", name)?)),
        (_, true) => Err(FieldError::new("all", "cannot be combined with `consumer`").into()),
    }
}

pub fn caller_consumer(caller: &Caller) -> Result<ConsumerName, CallError> {
    let unbound = || CallError::refused(Code::ConsumerBinding, "the token does not belong to a consumer");
    caller.consumer.clone().ok_or_else(unbound)
}

#[cfg(test)]
mod tests;
