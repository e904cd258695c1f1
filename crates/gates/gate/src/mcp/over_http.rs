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
    message::{self, DISCOVER, INITIALIZE, Invocation, McpMessage, RequestId, SUBSCRIBE},
    registry::{ConversationRegistry, RequestSender},
};
use crate::{
    http::{BodyError, HttpBody, RequestInfo, full_body, refusal_response},
    session::CallerSession,
};

const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often an idle stream sends a keep-alive comment.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The id under which the registry keeps a conversation in the protocol versions without sessions.
const NO_SESSION_ID: &str = "";

/// The error is a response too, so that handlers can return early with `?`.
type HandlerResult = Result<Response<HttpBody>, Box<Response<HttpBody>>>;

pub async fn handle_request(
    registry: Arc<ConversationRegistry>,
    session: CallerSession,
    request: Request<Incoming>,
) -> Response<HttpBody> {
    let (head, body) = request.into_parts();
    let sender = RequestSender { session, names_task: RequestInfo::from_parts(&head).names_task };
    let has_session = head.headers.contains_key(headers::SESSION);
    let result = match head.method {
        Method::POST => handle_post(&registry, &sender, &head.headers, body).await,
        Method::GET if has_session => find_conversation(&registry, &sender, &head.headers)
            .and_then(|conversation| listen(&conversation, &sender)),
        Method::DELETE if has_session => {
            find_conversation(&registry, &sender, &head.headers).map(|conversation| {
                conversation.end("the caller has ended the session");
                conversation.session.close();
                sender.session.close();
                empty_response(StatusCode::OK)
            })
        }
        _ => {
            let mut response = empty_response(StatusCode::METHOD_NOT_ALLOWED);
            let allowed = if has_session { "GET, POST, DELETE" } else { "POST" };
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
            Ok(response)
        }
    };
    result.unwrap_or_else(|refusal| *refusal)
}

async fn handle_post(
    registry: &Arc<ConversationRegistry>,
    sender: &RequestSender,
    headers: &HeaderMap,
    body: Incoming,
) -> HandlerResult {
    let message = read_message(headers, body).await?;
    let version = headers.get(headers::VERSION).and_then(|version| version.to_str().ok());
    // Versions are dates, so they can be compared as strings.
    let has_stateless_header =
        version.is_some_and(|version| version >= ProtocolVersion::NO_INITIALIZE.as_str());
    let start =
        |id: &str| registry.find_or_start(sender, id).map_err(|refusal| Box::new(refusal_response(&refusal)));
    let McpMessage::Request(request) = message else {
        let conversation = if has_stateless_header {
            start(NO_SESSION_ID)?
        } else {
            find_conversation(registry, sender, headers)?
        };
        conversation
            .forward_to_server(message)
            .await
            .map_err(|refusal| Box::new(refusal_response(&refusal)))?;
        return Ok(empty_response(StatusCode::ACCEPTED));
    };
    let (id, request) = (request.id, request.invocation);
    let needs_session = [INITIALIZE, SUBSCRIBE].contains(&request.method.as_str());
    if needs_session && has_stateless_header && request.meta(message::VERSION).is_some() {
        let error =
            message::error_response(Some(id), ErrorCode::METHOD_NOT_FOUND, "this version has no such method");
        return Ok(json_response(StatusCode::NOT_FOUND, &error));
    }
    if request.method == INITIALIZE && !headers.contains_key(headers::SESSION) {
        let session_id = hex::encode(rand::random::<[u8; 16]>());
        return Ok(initialize(start(&session_id)?, sender, &session_id, id, request).await);
    }
    if request.stateless_version().is_none() && !has_stateless_header {
        let conversation = find_conversation(registry, sender, headers)?;
        return Ok(event_stream_response(ReceiverStream::new(start_call(
            &conversation,
            sender,
            id,
            request,
        )?)));
    }
    let bad_request = |code, text: String| {
        Box::new(json_response(
            StatusCode::BAD_REQUEST,
            &message::error_response(Some(id.clone()), code, text),
        ))
    };
    if request.stateless_version().is_none() {
        return Err(bad_request(
            ErrorCode::INVALID_PARAMS,
            format!("`_meta` is missing `{}`", message::VERSION),
        ));
    }
    if let Some(name) = registry.server.routing.find_mismatch(&request, headers) {
        return Err(bad_request(
            ErrorCode::HEADER_MISMATCH,
            format!("header `{name}` does not match the message"),
        ));
    }
    handle_stateless(&start(NO_SESSION_ID)?, sender, id, request).await
}

async fn read_message(headers: &HeaderMap, body: Incoming) -> Result<McpMessage, Box<Response<HttpBody>>> {
    if !has_media_type(headers, JSON_MIME_TYPE) {
        return Err(invalid_request(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "send `Content-Type: application/json`",
        ));
    }
    let body = match timeout(BODY_TIMEOUT, Limited::new(body, MAX_CALLER_MESSAGE_BYTES).collect()).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let text = format!("a message may be at most {} MiB", MAX_CALLER_MESSAGE_BYTES >> 20);
            return Err(invalid_request(StatusCode::PAYLOAD_TOO_LARGE, &text));
        }
        Ok(Err(_)) | Err(_) => {
            return Err(invalid_request(StatusCode::REQUEST_TIMEOUT, "the request body is incomplete"));
        }
    };
    message::parse(&body)
        .map_err(|parse_error| Box::new(json_response(StatusCode::BAD_REQUEST, &parse_error.into_response())))
}

fn find_conversation(
    registry: &ConversationRegistry,
    sender: &RequestSender,
    headers: &HeaderMap,
) -> Result<Arc<Conversation>, Box<Response<HttpBody>>> {
    let id = headers.get(headers::SESSION).and_then(|id| id.to_str().ok()).filter(|id| !id.is_empty());
    let id = id.ok_or_else(|| {
        invalid_request(StatusCode::BAD_REQUEST, "`Mcp-Session-Id` is missing: send `initialize` first")
    })?;
    let conversation = registry.find(sender, id);
    let conversation = conversation.ok_or_else(|| {
        // Admitting this request may have issued a lease, which must not stay open if nothing uses it.
        sender.session.close();
        invalid_request(StatusCode::NOT_FOUND, "session not found: send `initialize` again")
    })?;
    let is_known = |version: &HeaderValue| {
        let known = ProtocolVersion::KNOWN_VERSIONS.iter().filter(|known| known.has_initialize());
        known
            .map(ProtocolVersion::as_str)
            .chain(conversation.router.version.get().map(String::as_str))
            .any(|known| version == known)
    };
    if !headers.get(headers::VERSION).is_none_or(is_known) {
        return Err(invalid_request(
            StatusCode::BAD_REQUEST,
            "`MCP-Protocol-Version` does not match the session",
        ));
    }
    Ok(conversation)
}

/// Forwards `initialize`. The caller gets a session id only if the server accepts the request.
async fn initialize(
    conversation: Arc<Conversation>,
    sender: &RequestSender,
    session_id: &str,
    id: RequestId,
    request: Invocation,
) -> Response<HttpBody> {
    let mut messages = match start_call(&conversation, sender, id, request) {
        Ok(messages) => messages,
        Err(refusal) => return *refusal,
    };
    while let Some(message) = messages.recv().await {
        if !message::is_response(&message) {
            conversation.router.send_unsolicited(message).await;
            continue;
        }
        let mut response = json_response(StatusCode::OK, &message);
        if matches!(message, McpMessage::Response(_)) {
            response.headers_mut().insert(headers::SESSION, headers::encode(session_id));
        } else {
            conversation.end("the session failed to initialize");
        }
        return response;
    }
    empty_response(StatusCode::BAD_GATEWAY)
}

/// Handles a request without a session. If the first message is the response and arrives promptly, it is sent as plain
/// JSON instead of a stream, because some errors have their own HTTP status.
async fn handle_stateless(
    conversation: &Arc<Conversation>,
    sender: &RequestSender,
    id: RequestId,
    request: Invocation,
) -> HandlerResult {
    let (is_discover, has_capabilities) =
        (request.method == DISCOVER, request.meta(message::CAPABILITIES).is_some());
    let mut messages = start_call(conversation, sender, id, request)?;
    let first = timeout(KEEP_ALIVE, messages.recv()).await.ok().flatten();
    match first {
        Some(McpMessage::Error(error)) => {
            // An older server rejects discovery. The client then opens a session, which would leave this conversation's
            // server process running unused.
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
            Ok(json_response(status, &McpMessage::Error(error)))
        }
        Some(response @ McpMessage::Response(_)) => Ok(json_response(StatusCode::OK, &response)),
        first => Ok(event_stream_response(stream::iter(first).chain(ReceiverStream::new(messages)))),
    }
}

fn start_call(
    conversation: &Arc<Conversation>,
    sender: &RequestSender,
    id: RequestId,
    request: Invocation,
) -> Result<mpsc::Receiver<McpMessage>, Box<Response<HttpBody>>> {
    let (caller, messages) = mpsc::channel(1);
    conversation
        .start_call(sender.session.clone(), id, request, caller)
        .map_err(|response| Box::new(json_response(StatusCode::OK, &response)))?;
    Ok(messages)
}

fn listen(conversation: &Arc<Conversation>, sender: &RequestSender) -> HandlerResult {
    let listener = conversation
        .listen(sender.session.clone())
        .ok_or_else(|| invalid_request(StatusCode::CONFLICT, "the session has a stream already"))?;
    Ok(event_stream_response(stream::unfold(listener, |mut listener| async move {
        Some((listener.next().await?, listener))
    })))
}

fn event_stream_response(messages: impl Stream<Item = McpMessage> + Send + 'static) -> Response<HttpBody> {
    let frames = stream::unfold(messages.boxed(), |mut messages| async move {
        let event = match timeout(KEEP_ALIVE, messages.next()).await {
            Ok(message) => format!("event: message\ndata: {}\n\n", message::serialize(&message?)),
            Err(_) => ":\n\n".to_owned(),
        };
        Some((Ok::<_, BodyError>(Frame::data(Bytes::from(event))), messages))
    });
    let mut response =
        typed_response(StatusCode::OK, EVENT_STREAM_MIME_TYPE, HttpBody::new(StreamBody::new(frames)));
    // Keeps nginx from buffering the events.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

fn invalid_request(status: StatusCode, text: &str) -> Box<Response<HttpBody>> {
    Box::new(json_response(status, &message::error_response(None, ErrorCode::INVALID_REQUEST, text)))
}

fn json_response(status: StatusCode, message: &McpMessage) -> Response<HttpBody> {
    typed_response(status, JSON_MIME_TYPE, full_body(message::serialize(message)))
}

fn typed_response(status: StatusCode, media_type: &'static str, body: HttpBody) -> Response<HttpBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn empty_response(status: StatusCode) -> Response<HttpBody> {
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = status;
    response
}
