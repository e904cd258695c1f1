//! The feed over HTTP: long polling, Server-Sent Events and acknowledgements.

use std::{convert::Infallible, future::ready, sync::Arc, time::Duration};

use api::{
    FieldError,
    ask::{Acknowledgement, Ask, FeedPlace, InstanceDeparture},
    document::{AcknowledgeResult, Event, FeedMessage, FeedPage, Heartbeat, Snapshot, Start, Timestamp},
    endpoint::Endpoint,
    v1,
};
use axum::{
    body::{Body, Bytes},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use futures::{StreamExt as _, future::BoxFuture};
use model::{refusal::Code, time::Time};
use node::service::{context::ServiceContext, feed, feed::PollOptions, stream::Messages};
use schemars::{JsonSchema as _, SchemaGenerator};
use serde::Serialize;
use tonic::{Request, Status, metadata::MetadataValue};
use v1::{
    feed_service_server::FeedService as _, instance_service_server::InstanceService as _,
    watch_response::Message,
};

use crate::{
    operation::{Answers, Operation, RawRequest, respond},
    problem::Problem,
};

pub(super) const FEED: &str = "/v1/feed";
pub(super) const SNAPSHOT: &str = "/v1/feed/snapshot";
pub(super) const ACKNOWLEDGEMENTS: &str = "/v1/feed/acknowledgements";
pub(super) const LEAVE: &str = "/v1/feed/leave";
pub(super) const EVENT_STREAM: &str = "text/event-stream";
pub(super) const JWT: &str = "application/jwt";
/// The default and maximum number of events in one response.
const EVENTS: usize = 500;
/// The maximum time that a long poll waits for a new event.
const WAIT: Duration = Duration::from_secs(60);
/// The Server-Sent Events field that tells a reader how many milliseconds to wait before reconnecting.
const RECONNECT: &str = "retry: 1000\n\n";

pub(super) fn operations() -> [Operation; 4] {
    let summary = "Reads a consumer's next events; `accept: text/event-stream` streams them";
    let read_feed = Endpoint::new("read_feed", Method::GET, FEED, summary)
        .with_errors(&[Code::UnknownConsumer, Code::UnknownRevision])
        .committing()
        .using_keys();
    let summary = "Gets a snapshot to resynchronize a consumer; `accept: application/jwt` signs it";
    let get_feed_snapshot = Endpoint::new("get_feed_snapshot", Method::GET, SNAPSHOT, summary)
        .with_errors(&[Code::UnknownConsumer])
        .committing()
        .using_keys();
    let summary = "Acknowledges events; returns once a quorum has stored the acknowledgement";
    let acknowledge_events = Endpoint::new("acknowledge_events", Method::POST, ACKNOWLEDGEMENTS, summary)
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
    let leave_feed = Endpoint::new("leave_feed", Method::POST, LEAVE, summary)
        .with_errors(&[Code::UnknownConsumer, Code::TextRequired])
        .committing();
    [
        Operation {
            endpoint: read_feed,
            asks: FeedPlace::json_schema,
            answers: Answers::Document(SchemaGenerator::subschema_for::<FeedPage>),
            run: Arc::new(|context, raw| answering(read(context, raw))),
        },
        Operation {
            endpoint: get_feed_snapshot,
            asks: FeedPlace::json_schema,
            answers: Answers::Document(SchemaGenerator::subschema_for::<Start>),
            run: Arc::new(|context, raw| answering(start(context, raw))),
        },
        Operation {
            endpoint: acknowledge_events,
            asks: Acknowledgement::json_schema,
            answers: Answers::Document(SchemaGenerator::subschema_for::<AcknowledgeResult>),
            run: Arc::new(|context, raw| answering(acknowledge(context, raw))),
        },
        Operation {
            endpoint: leave_feed,
            asks: InstanceDeparture::json_schema,
            answers: Answers::Nothing,
            run: Arc::new(|context, raw| answering(leave(context, raw))),
        },
    ]
}

pub(super) fn answering(
    handler: impl Future<Output = Result<Response, Problem>> + Send + 'static,
) -> BoxFuture<'static, Response> {
    Box::pin(async { handler.await.unwrap_or_else(Problem::into_response) })
}

async fn read(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, Problem> {
    let service = feed::Service::new(Arc::clone(&context));
    let wants_stream = accepts(&raw.headers, EVENT_STREAM);
    let last_seen = last_event_id(&raw.headers)?;
    let mut request = raw.request::<FeedPlace, PollMessage>().await?.map(|message| message.0);
    let instance = request.get_mut().instance.take();
    name_instance(&mut request, instance)?;
    if let Some(last_seen) = last_seen.filter(|_| wants_stream) {
        request.get_mut().watch.after_revision = last_seen;
    }
    if wants_stream {
        let messages = service.watch(request.map(|options| options.watch)).await?.into_inner();
        return Ok(stream(messages, context));
    }
    let polled = service.poll(request).await?;
    Ok(respond(&FeedPage {
        events: polled.events.iter().map(Event::from).collect(),
        up_to: polled.up_to,
        at: Timestamp(polled.at.0),
        subscription: polled.subscription,
        checkpoint: polled.checkpoint,
    }))
}

/// Returns the snapshot, or 304 if the reader already has it.
async fn start(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, Problem> {
    let wants_jwt = accepts(&raw.headers, JWT);
    let cached_tag = raw.headers.get(header::IF_NONE_MATCH).cloned();
    let request = raw.request::<FeedPlace, PollMessage>().await?.map(|message| message.0);
    let (snapshot, subscription) = feed::Service::new(Arc::clone(&context)).start(request).await?;
    let tag = format!("\"{}-{subscription}\"", snapshot.revision);
    let tag = HeaderValue::try_from(tag).map_err(|error| Problem::malformed(error.to_string()))?;
    let start = Start { snapshot: Snapshot::from(&snapshot), subscription };
    let mut response = if cached_tag.is_some_and(|cached_tag| cached_tag == tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else if wants_jwt {
        ([(header::CONTENT_TYPE, HeaderValue::from_static(JWT))], feed::sign_list(&context, &start)?)
            .into_response()
    } else {
        respond(&start)
    };
    response.headers_mut().insert(header::ETAG, tag);
    Ok(response)
}

async fn acknowledge(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, Problem> {
    let mut request = raw.request::<Acknowledgement, Answer>().await?;
    let instance = request.get_mut().instance.take();
    name_instance(&mut request, instance)?;
    let response = feed::Service::new(context).acknowledge(request.map(|ack| ack.message)).await?;
    Ok(respond(&AcknowledgeResult::from(&response.into_inner())))
}

async fn leave(context: Arc<ServiceContext>, raw: RawRequest) -> Result<Response, Problem> {
    let request = raw.request::<InstanceDeparture, v1::LeaveInstanceRequest>().await?;
    feed::Service::new(context).leave(request).await?;
    Ok(respond(&()))
}

/// Puts the instance name into the request metadata, where the services expect it.
fn name_instance<M>(request: &mut Request<M>, instance: Option<String>) -> Result<(), Problem> {
    let Some(instance) = instance else { return Ok(()) };
    let name = MetadataValue::try_from(instance)
        .map_err(|_| Problem::malformed("`instance` contains characters that are invalid in a header"))?;
    request.metadata_mut().insert(api::INSTANCE, name);
    Ok(())
}

/// An acknowledgement, and the consumer instance that sends it.
#[derive(Default)]
struct Answer {
    message: v1::AcknowledgeRequest,
    instance: Option<String>,
}

impl Ask<Answer> for Acknowledgement {
    fn into_message(self) -> Result<Answer, FieldError> {
        let instance = self.instance.clone();
        Ok(Answer { message: self.into_message()?, instance })
    }
}

/// Both `Ask` and `PollOptions` belong to other crates, so the conversion needs a local type.
#[derive(Default)]
struct PollMessage(PollOptions);

impl Ask<PollMessage> for FeedPlace {
    fn into_message(self) -> Result<PollMessage, FieldError> {
        let wait = Duration::from_millis(self.wait.unwrap_or_default().0);
        if wait > WAIT {
            return Err(FieldError::new("wait", format!("must be at most `{}s`", WAIT.as_secs())));
        }
        let consumer = self.consumer.unwrap_or_default();
        let watch = v1::WatchRequest { after_revision: self.after, heartbeat_ms: 0, consumer, all: self.all };
        Ok(PollMessage(PollOptions {
            watch,
            wait,
            limit: self.limit.unwrap_or(EVENTS).clamp(1, EVENTS),
            instance: self.instance,
        }))
    }
}

fn accepts(headers: &HeaderMap, media_type: &str) -> bool {
    let accepted = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|value| value.split(',')).any(|accepted| accepted.trim().starts_with(media_type))
}

/// Parses `Last-Event-ID`, the revision after which a reconnecting reader resumes the stream.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(id) = headers.get("last-event-id").filter(|id| !id.is_empty()) else { return Ok(None) };
    let revision = id.to_str().ok().and_then(|id| id.parse().ok());
    revision.map(Some).ok_or_else(|| Problem::malformed("`last-event-id` is not a revision"))
}

fn stream(messages: Messages<v1::WatchResponse>, context: Arc<ServiceContext>) -> Response {
    let frames = messages.filter_map(move |message| {
        ready(match message {
            Ok(response) => response.message.map(|message| frame(&message, &context)),
            Err(status) => Some(failure(status)),
        })
    });
    let opening = futures::stream::iter([Bytes::from_static(RECONNECT.as_bytes())]);
    let body = Body::from_stream(opening.chain(frames).map(Ok::<_, Infallible>));
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    (headers, body).into_response()
}

/// A heartbeat with its signed checkpoint.
#[derive(Serialize)]
struct Beat {
    #[serde(flatten)]
    heartbeat: FeedMessage,
    checkpoint: Option<String>,
}

fn frame(message: &Message, context: &ServiceContext) -> Bytes {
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
            feed::checkpoint::checkpoint(context, revision, Time(at.0)).map_err(log_failure).ok();
        serde_json::to_string(&Beat { heartbeat: message, checkpoint })
    } else {
        serde_json::to_string(&message)
    };
    let data = data.unwrap_or_default();
    format!("event: {name}\nid: {revision}\ndata: {data}\n\n").into()
}

/// Formats the error that ends the stream as a final `problem` event.
fn failure(status: Status) -> Bytes {
    let problem = Problem::from(status).document();
    format!("event: problem\ndata: {}\n\n", serde_json::to_string(&problem).unwrap_or_default()).into()
}
