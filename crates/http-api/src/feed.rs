//! The feed over HTTP: long polling, Server-Sent Events and acknowledgements.

use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use api::v1;
use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use document::{
    AcknowledgeResult, Event, FeedMessage, FeedPage, FieldError, Heartbeat, Snapshot, Start, Timestamp,
    ask::{Acknowledgement, Ask, FeedPlace, InstanceDeparture},
    endpoint::Endpoint,
};
use futures::{StreamExt as _, future::BoxFuture};
use model::{refusal::Code, time::Time};
use node::service::{context::ServiceContext, feed, feed::PollOptions, stream::ResponseStream};
use schemars::{JsonSchema as _, SchemaGenerator};
use serde::Serialize;
use tonic::{Request, Status, metadata::MetadataValue};
use v1::{
    feed_service_server::FeedService as _, instance_service_server::InstanceService as _,
    watch_response::Message,
};

use crate::{
    FEED_SNAPSHOT_PATH,
    operation::{HttpOperation, RawRequest, ResponseKind},
    problem::ProblemResponse,
    response::document_response,
};

pub(super) const FEED_PATH: &str = "/v1/feed";
pub(super) const ACKNOWLEDGEMENTS_PATH: &str = "/v1/feed/acknowledgements";
pub(super) const LEAVE_PATH: &str = "/v1/feed/leave";
pub(super) const EVENT_STREAM: &str = "text/event-stream";
pub(super) const JWT: &str = "application/jwt";
/// The default and maximum number of events in one response.
const MAX_EVENTS: usize = 500;
/// The maximum time that a long poll waits for a new event.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The Server-Sent Events field that tells a reader how many milliseconds to wait before reconnecting.
const RETRY_FIELD: &str = "retry: 1000\n\n";

pub(super) fn operations() -> [HttpOperation; 4] {
    let summary = "Reads a consumer's next events; `accept: text/event-stream` streams them";
    let read_events = Endpoint::new("read_feed", Method::GET, FEED_PATH, summary)
        .with_errors(&[Code::UnknownConsumer, Code::UnknownRevision])
        .committing()
        .using_keys();
    let summary = "Gets a snapshot to resynchronize a consumer; `accept: application/jwt` signs it";
    let get_feed_snapshot = Endpoint::new("get_feed_snapshot", Method::GET, FEED_SNAPSHOT_PATH, summary)
        .with_errors(&[Code::UnknownConsumer])
        .committing()
        .using_keys();
    let summary = "Acknowledges events; returns once a quorum has stored the acknowledgement";
    let acknowledge_events =
        Endpoint::new("acknowledge_events", Method::POST, ACKNOWLEDGEMENTS_PATH, summary)
            .with_errors(&[
                Code::UnknownConsumer,
                Code::InvalidRange,
                Code::UnknownRevision,
                Code::NeverDelivered,
                Code::NotSubscribed,
                Code::TextRequired,
            ])
            .committing();
    let summary = "Reports that an instance has shut down cleanly, so that rotations stop waiting for it";
    let leave_feed = Endpoint::new("leave_feed", Method::POST, LEAVE_PATH, summary)
        .with_errors(&[Code::UnknownConsumer, Code::TextRequired])
        .committing();
    [
        HttpOperation {
            endpoint: read_events,
            request_schema: FeedPlace::json_schema,
            response_kind: ResponseKind::Document(SchemaGenerator::subschema_for::<FeedPage>),
            handler: Arc::new(|context, raw| box_handler(read_feed(context, raw))),
        },
        HttpOperation {
            endpoint: get_feed_snapshot,
            request_schema: FeedPlace::json_schema,
            response_kind: ResponseKind::Document(SchemaGenerator::subschema_for::<Start>),
            handler: Arc::new(|context, raw| box_handler(get_snapshot(context, raw))),
        },
        HttpOperation {
            endpoint: acknowledge_events,
            request_schema: Acknowledgement::json_schema,
            response_kind: ResponseKind::Document(SchemaGenerator::subschema_for::<AcknowledgeResult>),
            handler: Arc::new(|context, raw| box_handler(acknowledge(context, raw))),
        },
        HttpOperation {
            endpoint: leave_feed,
            request_schema: InstanceDeparture::json_schema,
            response_kind: ResponseKind::NoContent,
            handler: Arc::new(|context, raw| box_handler(leave(context, raw))),
        },
    ]
}

pub(super) fn box_handler(
    handler: impl Future<Output = Result<Response, ProblemResponse>> + Send + 'static,
) -> BoxFuture<'static, Response> {
    Box::pin(async { handler.await.unwrap_or_else(ProblemResponse::into_response) })
}

async fn read_feed(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, ProblemResponse> {
    let service = feed::FeedHandler::new(Arc::clone(&context));
    let wants_stream = accepts(&raw.headers, EVENT_STREAM);
    let last_seen = last_event_id(&raw.headers)?;
    let mut request = raw.into_service_request::<FeedPlace, PollMessage>().await?.map(|message| message.0);
    let instance = request.get_mut().instance.take();
    set_instance_metadata(&mut request, instance)?;
    if wants_stream {
        if let Some(last_seen) = last_seen {
            request.get_mut().watch.after_revision = last_seen;
        }
        let messages = service.watch(request.map(|options| options.watch)).await?.into_inner();
        return Ok(event_stream_response(messages, context));
    }
    let polled = service.poll(request).await?;
    Ok(document_response(&FeedPage {
        events: polled.events.iter().map(Event::from).collect(),
        up_to: polled.up_to,
        at: Timestamp(polled.at.0),
        subscription: polled.subscription,
        checkpoint: polled.checkpoint,
    }))
}

/// Returns the snapshot, or 304 if the reader already has it.
async fn get_snapshot(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, ProblemResponse> {
    let wants_jwt = accepts(&raw.headers, JWT);
    let cached_tag = raw.headers.get(header::IF_NONE_MATCH).cloned();
    let request = raw.into_service_request::<FeedPlace, PollMessage>().await?.map(|message| message.0);
    let (snapshot, subscription) = feed::FeedHandler::new(Arc::clone(&context)).get_snapshot(request).await?;
    let tag = format!("\"{}-{subscription}\"", snapshot.revision);
    let tag = HeaderValue::try_from(tag).map_err(|error| ProblemResponse::malformed(error.to_string()))?;
    let start = Start { snapshot: Snapshot::from(&snapshot), subscription };
    let mut response = if cached_tag.is_some_and(|cached_tag| cached_tag == tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if wants_jwt {
        ([(header::CONTENT_TYPE, HeaderValue::from_static(JWT))], feed::sign_snapshot(&context, &start)?)
            .into_response()
    } else {
        document_response(&start)
    };
    response.headers_mut().insert(header::ETAG, tag);
    Ok(response)
}

async fn acknowledge(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, ProblemResponse> {
    let mut request = raw.into_service_request::<Acknowledgement, InstanceAcknowledgement>().await?;
    let instance = request.get_mut().instance.take();
    set_instance_metadata(&mut request, instance)?;
    let response = feed::FeedHandler::new(context).acknowledge(request.map(|ack| ack.message)).await?;
    Ok(document_response(&AcknowledgeResult::from(&response.into_inner())))
}

async fn leave(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, ProblemResponse> {
    let request = raw.into_service_request::<InstanceDeparture, v1::LeaveInstanceRequest>().await?;
    feed::FeedHandler::new(context).leave(request).await?;
    Ok(document_response(&()))
}

/// Puts the instance name into the request metadata, where the services expect it.
fn set_instance_metadata<M>(
    request: &mut Request<M>,
    instance: Option<String>,
) -> Result<(), ProblemResponse> {
    let Some(instance) = instance else { return Ok(()) };
    let name = MetadataValue::try_from(instance).map_err(|_| {
        ProblemResponse::malformed("`instance` contains characters that are invalid in a header")
    })?;
    request.metadata_mut().insert(api::INSTANCE, name);
    Ok(())
}

/// An acknowledgement, and the consumer instance that sends it.
#[derive(Default)]
struct InstanceAcknowledgement {
    message: v1::AcknowledgeRequest,
    instance: Option<String>,
}

impl Ask<InstanceAcknowledgement> for Acknowledgement {
    fn into_message(self) -> Result<InstanceAcknowledgement, FieldError> {
        let instance = self.instance.clone();
        Ok(InstanceAcknowledgement { message: self.into_message()?, instance })
    }
}

/// Both `Ask` and `PollOptions` belong to other crates, so the conversion needs a local type.
#[derive(Default)]
struct PollMessage(PollOptions);

impl Ask<PollMessage> for FeedPlace {
    fn into_message(self) -> Result<PollMessage, FieldError> {
        let wait = Duration::from_millis(self.wait.unwrap_or_default().0);
        if wait > MAX_WAIT {
            return Err(FieldError::new("wait", format!("must be at most `{}s`", MAX_WAIT.as_secs())));
        }
        let consumer = self.consumer.unwrap_or_default();
        let watch = v1::WatchRequest { after_revision: self.after, heartbeat_ms: 0, consumer, all: self.all };
        Ok(PollMessage(PollOptions {
            watch,
            wait,
            limit: self.limit.unwrap_or(MAX_EVENTS).clamp(1, MAX_EVENTS),
            instance: self.instance,
        }))
    }
}

fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|accepted| accepted.trim().starts_with(media_type))
}

/// Parses `Last-Event-ID`, the revision after which a reconnecting reader resumes the stream.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, ProblemResponse> {
    let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(None) };
    let revision = id.to_str().ok().and_then(|id| id.parse().ok());
    revision.map(Some).ok_or_else(|| ProblemResponse::malformed("`last-event-id` is not a revision"))
}

fn event_stream_response(
    messages: ResponseStream<v1::WatchResponse>,
    context: Arc<ServiceContext>,
) -> Response {
    let frames = messages.filter_map(move |message| {
        ready(match message {
            Ok(response) => response.message.map(|message| message_frame(&message, &context)),
            Err(status) => Some(problem_frame(status)),
        })
    });
    let opening = futures::stream::iter([Bytes::from_static(RETRY_FIELD.as_bytes())]);
    let body = Body::from_stream(opening.chain(frames).map(Ok::<_, Infallible>));
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        // Otherwise, nginx holds events back until its buffer is full.
        (header::HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no")),
    ];
    (headers, body).into_response()
}

/// A heartbeat with its signed checkpoint.
#[derive(Serialize)]
struct SignedHeartbeat {
    #[serde(flatten)]
    heartbeat: FeedMessage,
    checkpoint: Option<String>,
}

fn message_frame(message: &Message, context: &ServiceContext) -> Bytes {
    let (name, revision, message) = match message {
        Message::Event(event) => ("event", event.revision, FeedMessage::Event(event.into())),
        Message::Snapshot(snapshot) => {
            ("snapshot", snapshot.revision, FeedMessage::Snapshot(snapshot.into()))
        }
        Message::Heartbeat(heartbeat) => {
            ("heartbeat", heartbeat.revision, FeedMessage::Heartbeat(Heartbeat::from(heartbeat)))
        }
    };
    // Compact JSON contains no line breaks, which would end the event.
    let data = if let FeedMessage::Heartbeat(Heartbeat { at, .. }) = message {
        let log_failure = |error| tracing::warn!(%error, "failed to sign the checkpoint of a heartbeat");
        let checkpoint =
            feed::checkpoint::cached_checkpoint(context, revision, Time(at.0)).map_err(log_failure).ok();
        serde_json::to_string(&SignedHeartbeat { heartbeat: message, checkpoint })
    } else {
        serde_json::to_string(&message)
    };
    let data = data.unwrap_or_default();
    format!("event: {name}\nid: {revision}\ndata: {data}\n\n").into()
}

/// Formats the error that ends the stream as a final `problem` event.
fn problem_frame(status: Status) -> Bytes {
    let problem = ProblemResponse::from(status).into_document();
    format!("event: problem\ndata: {}\n\n", serde_json::to_string(&problem).unwrap_or_default()).into()
}
