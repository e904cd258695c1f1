//! A remote MCP server that uses the streamable HTTP transport.

use std::{
    io,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::StreamExt as _;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCEPT, CONTENT_TYPE},
};
use http_body_util::{BodyExt as _, Limited};
use reqwest::Response;
use rmcp::{
    model::ProtocolVersion,
    transport::common::http_header::{EVENT_STREAM_MIME_TYPE, HEADER_LAST_EVENT_ID, JSON_MIME_TYPE},
};
use sse_stream::SseStream;
use tokio::time::{sleep, timeout};

use super::{
    MAX_SERVER_MESSAGE_BYTES, McpListener, has_media_type, headers, login_ended, login_superseded,
    message::{self, INITIALIZE, McpMessage},
    message_too_large,
    router::{MessageRouter, MessageSource},
    unavailable,
    upstream::Interruption,
};
use crate::{
    Refusal,
    session::{CallerSession, UpstreamLogin},
};

const TERMINATE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a stream is reopened. A server may set its own delay, within the bounds below.
const DEFAULT_RETRY: Duration = Duration::from_secs(1);
const MIN_RETRY: Duration = Duration::from_millis(100);
const MAX_RETRY: Duration = Duration::from_secs(30);

pub struct RemoteServer {
    server: Arc<McpListener>,
    session: CallerSession,
    router: Arc<MessageRouter>,
    /// The server's session id, which the caller never sees.
    session_id: OnceLock<HeaderValue>,
    /// The configured headers as last sent. They are reused to cancel calls and close the session, because no login is
    /// available once access is lost.
    last_headers: Mutex<HeaderMap>,
}

/// The state needed to resume an event stream.
#[derive(Default)]
struct StreamPosition {
    event_id: Option<String>,
    retry: Option<Duration>,
}

impl RemoteServer {
    pub fn new(server: Arc<McpListener>, session: CallerSession, router: Arc<MessageRouter>) -> Self {
        Self { server, session, router, session_id: OnceLock::new(), last_headers: Mutex::default() }
    }

    /// Sends a request and routes the server's messages until no more can arrive. If `is_subscription` is set, it is also
    /// interrupted when a newer login is available.
    pub async fn call(&self, id: i64, request: McpMessage, is_subscription: bool) -> Interruption {
        let (response, login) = match self.send(Method::POST, Some(&request), None).await {
            Ok(sent) => sent,
            Err(refusal) => return Interruption::Failed(refusal),
        };
        if matches!(&request, McpMessage::Request(sent) if sent.invocation.method == INITIALIZE)
            && let Some(session_id) = response.headers().get(headers::SESSION)
        {
            self.session_id.get_or_init(|| session_id.clone());
        }
        drop(request);
        tokio::select! {
            refusal = self.read_response(id, response) => Interruption::Failed(refusal),
            refusal = login_ended(login.as_ref()) => Interruption::Failed(refusal),
            () = login_superseded(login.as_ref()), if is_subscription => Interruption::Replaced,
        }
    }

    /// Sends a message that has no response.
    pub async fn notify(&self, message: &McpMessage) -> Result<(), Refusal> {
        let status = self.send(Method::POST, Some(message), None).await?.0.status();
        if status.is_success() { Ok(()) } else { Err(unexpected_status(status)) }
    }

    /// Sends `cancellation` to cancel a call. With `None`, closes the session.
    pub async fn terminate(&self, cancellation: Option<&McpMessage>) {
        if cancellation.is_none() && self.session_id.get().is_none() {
            return;
        }
        let method = if cancellation.is_some() { Method::POST } else { Method::DELETE };
        let headers = self.last_headers.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let sent = timeout(TERMINATE_TIMEOUT, self.build_request(method, cancellation, headers).send()).await;
        if !matches!(sent, Ok(Ok(_))) {
            tracing::debug!("failed to notify the server of a cancelled call or closed session");
        }
    }

    /// Keeps the stream of unsolicited server messages open. Returns if the server does not offer one.
    pub async fn listen(&self) {
        let (mut position, mut retry_delay) = (StreamPosition::default(), DEFAULT_RETRY);
        loop {
            match self.send(Method::GET, None, position.event_id.as_deref()).await {
                Ok((response, login)) if is_event_stream(&response) => {
                    tokio::select! {
                        _ = self.read_events(response, MessageSource::Standalone, &mut position) => {}
                        _ = login_ended(login.as_ref()) => {}
                        () = login_superseded(login.as_ref()) => position.retry = Some(MIN_RETRY),
                    }
                    retry_delay = position.retry.take().unwrap_or(DEFAULT_RETRY);
                }
                Ok((response, _)) if response.status() == StatusCode::METHOD_NOT_ALLOWED => return,
                Ok(_) | Err(_) => {
                    (position, retry_delay) = (StreamPosition::default(), MAX_RETRY.min(retry_delay * 2))
                }
            }
            sleep(retry_delay).await;
        }
    }

    /// Routes a call's messages. Returns the refusal that the call gets if none of them was its response.
    async fn read_response(&self, id: i64, mut response: Response) -> Refusal {
        let mut position = StreamPosition::default();
        while is_event_stream(&response) {
            let read = self.read_events(response, MessageSource::Call(id), &mut position).await;
            // A server may close the stream of a long call and expect the client to resume it.
            match (read, &position.event_id) {
                (Err(refusal), _) => return refusal,
                (Ok(false), Some(event_id)) if self.router.version.get().is_some() => {
                    sleep(position.retry.unwrap_or(DEFAULT_RETRY)).await;
                    match self.send(Method::GET, None, Some(event_id.as_str())).await {
                        Ok((resumed, _)) => response = resumed,
                        Err(refusal) => return refusal,
                    }
                }
                (Ok(_), _) => return unavailable("the server has closed the stream without a response"),
            }
        }
        let status = response.status();
        let body = Limited::new(reqwest::Body::from(response), MAX_SERVER_MESSAGE_BYTES);
        let body = match body.collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<http_body_util::LengthLimitError>() => return message_too_large(),
            Err(_) => return unavailable("the server's response was interrupted"),
        };
        self.router.receive(&body, MessageSource::Call(id)).await;
        unexpected_status(status)
    }

    /// Reads events until the stream ends or fails, and returns whether one of them was a response.
    async fn read_events(
        &self,
        response: Response,
        source: MessageSource,
        position: &mut StreamPosition,
    ) -> Result<bool, Refusal> {
        let event_bytes = &AtomicUsize::new(0);
        let chunks = reqwest::Body::from(response).into_data_stream().map(|chunk| {
            let chunk = chunk.map_err(io::Error::other)?;
            if event_bytes.fetch_add(chunk.len(), Ordering::Relaxed) + chunk.len() > MAX_SERVER_MESSAGE_BYTES
            {
                return Err(io::Error::from(io::ErrorKind::FileTooLarge));
            }
            Ok(chunk)
        });
        let mut events = Box::pin(SseStream::from_bytes_stream(chunks.boxed()));
        let mut has_response = false;
        while let Some(Ok(event)) = events.next().await {
            event_bytes.store(0, Ordering::Relaxed);
            position.event_id = event.id.or(position.event_id.take());
            position.retry = event
                .retry
                .map(|ms| Duration::from_millis(ms).clamp(MIN_RETRY, MAX_RETRY))
                .or(position.retry);
            has_response |= self.router.receive(event.data.unwrap_or_default().as_bytes(), source).await;
        }
        if event_bytes.load(Ordering::Relaxed) > MAX_SERVER_MESSAGE_BYTES {
            Err(message_too_large())
        } else {
            Ok(has_response)
        }
    }

    /// Sends a request with the current login. After a 401, retries once with a newer login.
    async fn send(
        &self,
        method: Method,
        message: Option<&McpMessage>,
        after_event: Option<&str>,
    ) -> Result<(Response, Option<UpstreamLogin>), Refusal> {
        let (mut login, mut is_retry) = (self.session.login().await?, false);
        loop {
            let mut request =
                self.build_request(method.clone(), message, self.configured_headers(login.as_ref())?);
            if let Some(event_id) = after_event {
                request = request.header(HEADER_LAST_EVENT_ID, event_id);
            }
            let response = tokio::select! {
                response = request.send() => response.map_err(|error| self.connection_refusal(error))?,
                refusal = login_ended(login.as_ref()) => return Err(refusal),
            };
            if let Some(login) = &login {
                login.record_response(response.status().as_u16());
            }
            let login_rejected = || unavailable("the server rejected the gate's login");
            match (response.status(), &login) {
                (StatusCode::UNAUTHORIZED, Some(old)) if !is_retry => {
                    login = Some(self.session.wait_for_newer_login(old).await.map_err(|_| login_rejected())?);
                    is_retry = true;
                }
                (StatusCode::UNAUTHORIZED, _) => return Err(login_rejected()),
                (StatusCode::NOT_FOUND, _) if method == Method::POST && self.session_id.get().is_some() => {
                    let refusal = unavailable("the server has ended the session");
                    self.router.end(refusal.clone());
                    return Err(refusal);
                }
                _ => return Ok((response, login)),
            }
        }
    }

    fn build_request(
        &self,
        method: Method,
        message: Option<&McpMessage>,
        mut headers: HeaderMap,
    ) -> reqwest::RequestBuilder {
        let invocation = match message {
            Some(McpMessage::Request(request)) => Some(&request.invocation),
            Some(McpMessage::Notification(notification)) => Some(notification),
            Some(McpMessage::Response(_) | McpMessage::Error(_)) | None => None,
        };
        match (self.router.version.get(), invocation) {
            (Some(version), _) => headers.extend([(headers::VERSION, headers::encode(version))]),
            (None, Some(sent)) if sent.method != INITIALIZE => {
                headers.insert(headers::VERSION, headers::encode(ProtocolVersion::NO_INITIALIZE.as_str()));
                headers.extend(self.server.routing.headers(sent));
            }
            (None, _) => {}
        }
        headers.extend(self.session_id.get().map(|id| (headers::SESSION, id.clone())));
        headers.insert(ACCEPT, HeaderValue::from_static("application/json, text/event-stream"));
        let (client, url) = self.server.settings.endpoint.as_ref().expect("the settings are checked");
        let request = client.request(method, url.clone()).headers(headers);
        match message {
            Some(message) => request.header(CONTENT_TYPE, JSON_MIME_TYPE).body(message::serialize(message)),
            None => request,
        }
    }

    fn configured_headers(&self, login: Option<&UpstreamLogin>) -> Result<HeaderMap, Refusal> {
        let configured = &self.server.settings.headers;
        self.router.secrets.add_login(login, |login| configured.mask(Some(login)))?;
        let headers = configured.fill(login)?;
        self.last_headers.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&headers);
        Ok(headers)
    }

    fn connection_refusal(&self, error: reqwest::Error) -> Refusal {
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        tracing::warn!(listener = %self.server.handle.listener().name, %cause, "the server cannot be reached");
        unavailable("the gate cannot reach the server")
    }
}

fn is_event_stream(response: &Response) -> bool {
    response.status().is_success() && has_media_type(response.headers(), EVENT_STREAM_MIME_TYPE)
}

fn unexpected_status(status: StatusCode) -> Refusal {
    unavailable(format!("the server returned the status {status} without an MCP response"))
}
