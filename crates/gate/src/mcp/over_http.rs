//! The streamable HTTP transport for callers, with or without sessions.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, LengthLimitError, Limited, StreamBody};
use hyper::body::Incoming;
use rmcp::{
    model::{ErrorCode, ProtocolVersion},
    transport::common::http_header::{EVENT_STREAM_MIME_TYPE, JSON_MIME_TYPE},
};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    MAX_CALLER_MESSAGE_BYTES,
    conversation::Conversation,
    has_media_type, headers,
    message::{self, DISCOVER, INITIALIZE, Invocation, Message, RequestId, SUBSCRIBE},
    registry::{Registry, Sender},
};
use crate::{
    http::{Arrival, Body, BodyError, full, refused},
    session::Session,
};

const BODY_WITHIN: Duration = Duration::from_secs(30);
/// How often an idle stream sends a keep-alive comment.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The error is a response too, so that handlers can return early with `?`.
type Answer = Result<Response<Body>, Box<Response<Body>>>;

pub async fn answer(registry: Arc<Registry>, session: Session, request: Request<Incoming>) -> Response<Body> {
    let (head, body) = request.into_parts();
    let sender = Sender { session, names_task: Arrival::of(&head).names_task };
    let has_session = head.headers.contains_key(headers::SESSION);
    let result = match head.method {
        Method::POST => post(&registry, &sender, &head.headers, body).await,
        Method::GET if has_session => {
            find(&registry, &sender, &head.headers).and_then(|found| listen(&found, &sender))
        }
        Method::DELETE if has_session => find(&registry, &sender, &head.headers).map(|conversation| {
            conversation.end("the caller has ended the session");
            conversation.session.close();
            sender.session.close();
            empty(StatusCode::OK)
        }),
        _ => {
            let mut response = empty(StatusCode::METHOD_NOT_ALLOWED);
            let allowed = if has_session { "GET, POST, DELETE" } else { "POST" };
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
            Ok(response)
        }
    };
    result.unwrap_or_else(|refusal| *refusal)
}

async fn post(registry: &Arc<Registry>, sender: &Sender, headers: &HeaderMap, body: Incoming) -> Answer {
    let message = read(headers, body).await?;
    let version = headers.get(headers::VERSION).and_then(|version| version.to_str().ok());
    let says_stateless = version.is_some_and(|version| version >= ProtocolVersion::NO_INITIALIZE.as_str());
    let start = |id: &str| registry.find_or_start(sender, id).map_err(|refusal| Box::new(refused(&refusal)));
    let Message::Request(request) = message else {
        let conversation = if says_stateless { start("")? } else { find(registry, sender, headers)? };
        conversation.tell(message).await.map_err(|refusal| Box::new(refused(&refusal)))?;
        return Ok(empty(StatusCode::ACCEPTED));
    };
    let (id, request) = (request.id, request.request);
    let needs_session = [INITIALIZE, SUBSCRIBE].contains(&request.method.as_str());
    if needs_session && says_stateless && request.meta(message::VERSION).is_some() {
        let error = message::error(Some(id), ErrorCode::METHOD_NOT_FOUND, "this version has no such method");
        return Ok(json(StatusCode::NOT_FOUND, &error));
    }
    if request.method == INITIALIZE && !headers.contains_key(headers::SESSION) {
        let session_id = hex::encode(rand::random::<[u8; 16]>());
        return Ok(initialize(start(&session_id)?, sender, &session_id, id, request).await);
    }
    if request.stateless_version().is_none() && !says_stateless {
        let conversation = find(registry, sender, headers)?;
        return Ok(events(ReceiverStream::new(call(&conversation, sender, id, request)?)));
    }
    let rejected = |code, text: String| {
        Box::new(json(StatusCode::BAD_REQUEST, &message::error(Some(id.clone()), code, text)))
    };
    if request.stateless_version().is_none() {
        return Err(rejected(
            ErrorCode::INVALID_PARAMS,
            format!("`_meta` is missing `{}`", message::VERSION),
        ));
    }
    if let Some(name) = registry.server.routing.mismatch(&request, headers) {
        return Err(rejected(
            ErrorCode::HEADER_MISMATCH,
            format!("header `{name}` does not match the message"),
        ));
    }
    stateless(&start("")?, sender, id, request).await
}

async fn read(headers: &HeaderMap, body: Incoming) -> Result<Message, Box<Response<Body>>> {
    if !has_media_type(headers, JSON_MIME_TYPE) {
        return Err(invalid(StatusCode::UNSUPPORTED_MEDIA_TYPE, "send `Content-Type: application/json`"));
    }
    let body = match timeout(BODY_WITHIN, Limited::new(body, MAX_CALLER_MESSAGE_BYTES).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let text = format!("a message may be at most {} MiB", MAX_CALLER_MESSAGE_BYTES >> 20);
            return Err(invalid(StatusCode::PAYLOAD_TOO_LARGE, &text));
        }
        Ok(Err(_)) | Err(_) => {
            return Err(invalid(StatusCode::REQUEST_TIMEOUT, "the request body is incomplete"));
        }
    };
    message::read(&body).map_err(|unreadable| Box::new(json(StatusCode::BAD_REQUEST, &unreadable.response())))
}

fn find(
    registry: &Registry,
    sender: &Sender,
    headers: &HeaderMap,
) -> Result<Arc<Conversation>, Box<Response<Body>>> {
    let id = headers.get(headers::SESSION).and_then(|id| id.to_str().ok()).filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| {
        invalid(StatusCode::BAD_REQUEST, "`Mcp-Session-Id` is missing: send `initialize` first")
    })?;
    let found = registry.find(sender, id);
    let found =
        found.ok_or_else(|| invalid(StatusCode::NOT_FOUND, "session not found: send `initialize` again"))?;
    let is_known = |version: &HeaderValue| {
        let known = ProtocolVersion::KNOWN_VERSIONS.iter().filter(|known| known.has_initialize());
        known
            .map(ProtocolVersion::as_str)
            .chain(found.router.version.get().map(String::as_str))
            .any(|known| version == known)
    };
    if !headers.get(headers::VERSION).is_none_or(is_known) {
        return Err(invalid(StatusCode::BAD_REQUEST, "`MCP-Protocol-Version` does not match the session"));
    }
    Ok(found)
}

/// Forwards `initialize`. The caller gets a session id only if the server accepts the request.
async fn initialize(
    conversation: Arc<Conversation>,
    sender: &Sender,
    session_id: &str,
    id: RequestId,
    request: Invocation,
) -> Response<Body> {
    let mut messages = match call(&conversation, sender, id, request) {
        Ok(messages) => messages,
        Err(refusal) => return *refusal,
    };
    while let Some(message) = messages.recv().await {
        if !message::is_answer(&message) {
            conversation.router.announce(message).await;
            continue;
        }
        let mut response = json(StatusCode::OK, &message);
        if matches!(message, Message::Response(_)) {
            response.headers_mut().insert(headers::SESSION, headers::encode(session_id));
        } else {
            conversation.end("the session failed to initialize");
        }
        return response;
    }
    empty(StatusCode::BAD_GATEWAY)
}

/// Handles a request without a session. If the first message is the response and arrives promptly, it is sent as plain
/// JSON instead of a stream, because some errors have their own HTTP status.
async fn stateless(
    conversation: &Arc<Conversation>,
    sender: &Sender,
    id: RequestId,
    request: Invocation,
) -> Answer {
    let (is_discover, has_capabilities) =
        (request.method == DISCOVER, request.meta(message::CAPABILITIES).is_some());
    let mut messages = call(conversation, sender, id, request)?;
    let first = timeout(KEEP_ALIVE, messages.recv()).await.ok().flatten();
    match first {
        Some(Message::Error(error)) => {
            // With an older server the client falls back to a session, which would leave this process idle.
            if is_discover && conversation.open_calls() <= 1 && !conversation.upstream.has_served() {
                conversation.end("the server requires a session");
            }
            let status = match error.code {
                ErrorCode::METHOD_NOT_FOUND => StatusCode::NOT_FOUND,
                ErrorCode::INVALID_PARAMS if !has_capabilities => StatusCode::BAD_REQUEST,
                ErrorCode::UNSUPPORTED_PROTOCOL_VERSION
                | ErrorCode::MISSING_REQUIRED_CLIENT_CAPABILITY
                | ErrorCode::HEADER_MISMATCH => StatusCode::BAD_REQUEST,
                _ => StatusCode::OK,
            };
            Ok(json(status, &Message::Error(error)))
        }
        Some(response @ Message::Response(_)) => Ok(json(StatusCode::OK, &response)),
        first => Ok(events(stream::iter(first).chain(ReceiverStream::new(messages)))),
    }
}

fn call(
    conversation: &Arc<Conversation>,
    sender: &Sender,
    id: RequestId,
    request: Invocation,
) -> Result<mpsc::Receiver<Message>, Box<Response<Body>>> {
    let (caller, messages) = mpsc::channel(1);
    conversation
        .request(sender.session.clone(), id, request, caller)
        .map_err(|response| Box::new(json(StatusCode::OK, &response)))?;
    Ok(messages)
}

fn listen(conversation: &Arc<Conversation>, sender: &Sender) -> Answer {
    let listener = conversation
        .listen(sender.session.clone())
        .ok_or_else(|| invalid(StatusCode::CONFLICT, "the session has a stream already"))?;
    Ok(events(stream::unfold(
        listener,
        |mut listener| async move { Some((listener.next().await?, listener)) },
    )))
}

fn events(messages: impl Stream<Item = Message> + Send + 'static) -> Response<Body> {
    let frames = stream::unfold(messages.boxed(), |mut messages| async move {
        let event = match timeout(KEEP_ALIVE, messages.next()).await {
            Ok(message) => format!("event: message\ndata: {}\n\n", message::write(&message?)),
            Err(_) => ":\n\n".to_owned(),
        };
        Some((Ok::<_, BodyError>(Frame::data(Bytes::from(event))), messages))
    });
    let mut response = with_type(StatusCode::OK, EVENT_STREAM_MIME_TYPE, Body::new(StreamBody::new(frames)));
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

fn invalid(status: StatusCode, text: &str) -> Box<Response<Body>> {
    Box::new(json(status, &message::error(None, ErrorCode::INVALID_REQUEST, text)))
}

fn json(status: StatusCode, message: &Message) -> Response<Body> {
    with_type(status, JSON_MIME_TYPE, full(message::write(message)))
}

fn with_type(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn empty(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(full(Bytes::new()));
    *response.status_mut() = status;
    response
}
