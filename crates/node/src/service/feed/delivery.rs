//! Asks consumers for trial deliveries, and accepts their reports.

use std::{sync::Arc, time::Duration};

use api::v1;
use model::{
    State, caps,
    command::ReportDelivery,
    level::Level,
    name::{ConsumerName, CredentialName, IdentityName},
};
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};
use v1::delivery_service_server::{DeliveryService, DeliveryServiceServer};

use super::{FeedHandler, MAX_REQUEST_BYTES, caller_consumer};
use crate::{
    auth::permission::Action,
    error::CallError,
    service::{
        call::ApiCall,
        context::ServiceContext,
        stream::{self, ResponseStream, StreamEnd, StreamSender},
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a request is repeated while its report is missing, or names a problem.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);
/// A stream ends after this time. The next one begins with a linearizable read, so a reader does not stay with a node that
/// is cut off.
const STREAM_DURATION: Duration = Duration::from_secs(60);

/// Whose reports a stream asks for.
enum Reporter {
    Instance { consumer: ConsumerName, name: String, credentials: Vec<CredentialName> },
    ConsumersOf(IdentityName),
}

impl DeliveryService for FeedHandler {
    type WatchDeliveryChecksStream = ResponseStream<v1::WatchDeliveryChecksResponse>;

    api::rpc_method!(FeedHandler::report_delivery(v1::ReportDeliveryRequest) -> v1::ReportDeliveryResponse = FeedHandler::handle_report_delivery);
    api::rpc_method!(FeedHandler::watch_delivery_checks(v1::WatchDeliveryChecksRequest) -> ResponseStream<v1::WatchDeliveryChecksResponse> = FeedHandler::handle_watch_delivery_checks);
}

impl FeedHandler {
    #[must_use]
    pub fn delivery_grpc_server(context: Arc<ServiceContext>) -> DeliveryServiceServer<Self> {
        DeliveryServiceServer::new(Self::new(context)).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    async fn handle_report_delivery(
        &self,
        request: Request<v1::ReportDeliveryRequest>,
    ) -> Result<Response<v1::ReportDeliveryResponse>, Status> {
        let call = self.context.authorize(&request, Action::Acknowledge).await?;
        call.respond(report_delivery(&call, request.into_inner()).await)
    }

    async fn handle_watch_delivery_checks(
        &self,
        request: Request<v1::WatchDeliveryChecksRequest>,
    ) -> Result<Response<ResponseStream<v1::WatchDeliveryChecksResponse>>, Status> {
        let action =
            if request.get_ref().identity.is_empty() { Action::Acknowledge } else { Action::WatchAnyFeed };
        let call = self.context.authorize(&request, action).await?;
        let reporter =
            Reporter::parse(&call, request.into_inner()).map_err(|error| call.error_status(&error))?;
        stream::open_stream(
            call,
            |call, sender| async move { stream_checks(&call, &reporter, &sender).await },
        )
    }
}

async fn report_delivery(
    call: &ApiCall,
    request: v1::ReportDeliveryRequest,
) -> Result<v1::ReportDeliveryResponse, CallError> {
    let v1::ReportDeliveryRequest {
        instance,
        credential,
        problem,
        locked_out,
        confirms_overlap,
        fails_with_value,
    } = request;
    let (consumer, credential) =
        (caller_consumer(&call.caller)?, document::parse("credential", &credential)?);
    call.record_object("consumer", consumer.as_str());
    let state = call.current_state().await?;
    let confirms_overlap = confirms_overlap && state.level() >= Level::SIXTH;
    let report = ReportDelivery {
        consumer,
        instance,
        credential,
        problem,
        is_locked_out: locked_out,
        confirms_overlap,
        fails_with_value: confirms_overlap && fails_with_value,
    };
    let recorded = state.level() >= Level::FIFTH;
    if recorded && state.needs_delivery_report(&report) {
        call.propose(report).await?;
    }
    Ok(v1::ReportDeliveryResponse { recorded })
}

async fn stream_checks(
    call: &ApiCall,
    reporter: &Reporter,
    sender: &StreamSender<v1::WatchDeliveryChecksResponse>,
) -> Result<(), StreamEnd> {
    if !reporter.is_needed(&*call.current_state().await?) {
        return Ok(());
    }
    let (opened, mut sent, mut sent_at) = (Instant::now(), Vec::new(), Instant::now());
    while opened.elapsed() < STREAM_DURATION {
        let credentials = reporter.wanted_reports(&call.local_state());
        if !credentials.is_empty() && (credentials != sent || sent_at.elapsed() >= REPEAT_INTERVAL) {
            sender.send(v1::WatchDeliveryChecksResponse { credentials: credentials.clone() }).await?;
            sent_at = Instant::now();
        }
        sent = credentials;
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Reporter {
    fn parse(call: &ApiCall, request: v1::WatchDeliveryChecksRequest) -> Result<Self, CallError> {
        if !request.identity.is_empty() {
            return Ok(Self::ConsumersOf(document::parse("identity", &request.identity)?));
        }
        let names = request.credentials.iter().take(caps::MAX_LIST_ENTRIES);
        let credentials = names.map(|name| document::parse("credentials", name)).collect::<Result<_, _>>()?;
        Ok(Self::Instance { consumer: caller_consumer(&call.caller)?, name: request.instance, credentials })
    }

    /// Whether the stream should stay open. Most agents have only credentials with an overlap, and need no stream.
    fn is_needed(&self, state: &State) -> bool {
        let lacks_overlap =
            |name| state.credentials().get(name).is_some_and(|row| !row.strategy.has_overlap());
        state.level() >= Level::FIFTH
            && match self {
                Self::Instance { credentials, .. } => {
                    credentials.iter().any(lacks_overlap) || !self.wanted_reports(state).is_empty()
                }
                Self::ConsumersOf(_) => true,
            }
    }

    fn wanted_reports(&self, state: &State) -> Vec<String> {
        match self {
            Self::ConsumersOf(identity) => {
                state.credentials_awaiting_reports_of(identity).map(ToString::to_string).collect()
            }
            Self::Instance { consumer, name, credentials } => {
                let wanted = credentials.iter().filter(|it| state.wants_delivery_report(consumer, name, it));
                wanted.map(ToString::to_string).collect()
            }
        }
    }
}
