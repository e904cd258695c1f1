//! Handles one HTTP request: authorizes it, adds the secret, and forwards it to the upstream.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::{
    HeaderTemplates, HttpBody, HttpSettings, RequestInfo, coding,
    connection::CALLER_STALL_TIMEOUT,
    filter::{AfterChunk, BodyFilter},
    forwarded, full_body,
    links::LinkRewriter,
    problem::bad_gateway,
    range::ByteRange,
    refusal_response,
    relay::{HttpExchange, UPSTREAM_IDLE_TIMEOUT, with_idle_timeout},
    response::{BodyTransfer, ResponseRules, remove_checksums},
    upstream::HttpUpstream,
};
use crate::{
    Refusal, RefusalCause,
    record::RequestOutcome,
    session::{CallerAuth, CallerSession, ListenerConfig, LoginSource, UpstreamLogin},
};

/// A request body of known length up to this size is buffered, so that the request can be retried with a newer login.
const MAX_RETRY_BODY_BYTES: u64 = 64 << 10;
/// How long a 401 waits for a newer login. The target's password may change just before the gate is notified.
const NEWER_LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct HttpProxy {
    upstream: HttpUpstream,
    headers: HeaderTemplates,
    upstream_origins: Vec<String>,
    allow_encoded_slashes: bool,
    /// Callers with their own proof must not learn the secret. A caller with the fixed password is the application that
    /// the secret belongs to.
    must_be_masked: bool,
    login_rotates: bool,
    record_literals: bool,
}

/// The head of the upstream request, before the secret is added.
struct UpstreamRequestHead {
    method: Method,
    url: Uri,
    headers: HeaderMap,
    /// The range that the caller requested, if `headers` request a wider one.
    range: Option<ByteRange>,
}

/// The body of the caller's response.
enum ResponsePayload {
    Buffered { body: Bytes, counted_bytes: u64 },
    Stream(Incoming, Box<BodyFilter>),
}

/// Why the caller does not get the upstream's response.
enum ForwardError {
    /// The gate did not forward the request.
    Refused(Refusal),
    /// The caller lost access or reached a limit after the request was forwarded.
    Aborted(Refusal),
    Upstream(Refusal),
}

impl From<Refusal> for ForwardError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl HttpProxy {
    pub(super) fn new(upstream: HttpUpstream, settings: &HttpSettings, listener: &ListenerConfig) -> Self {
        Self {
            upstream_origins: upstream.origins(),
            upstream,
            headers: settings.headers.clone(),
            allow_encoded_slashes: settings.allow_encoded_slashes,
            must_be_masked: super::template::has_login(listener)
                && matches!(listener.callers, CallerAuth::Identities { .. }),
            login_rotates: matches!(listener.login, LoginSource::Credential(_)),
            record_literals: listener.record_literals,
        }
    }

    pub(super) async fn handle_request(
        self: Arc<Self>,
        session: CallerSession,
        request: Request<Incoming>,
    ) -> Response<HttpBody> {
        let (parts, body) = request.into_parts();
        let mut exchange =
            HttpExchange::begin(session, &parts, self.record_literals, self.allow_encoded_slashes);
        let failure = match self.forward(&mut exchange, &parts, body).await {
            Ok((response, login)) => {
                let status = response.status();
                let outcome = if status.as_u16() < 400 {
                    RequestOutcome::Done
                } else {
                    RequestOutcome::Failed(status.as_str().to_owned())
                };
                return response.map(|payload| match payload {
                    ResponsePayload::Buffered { body, counted_bytes } => {
                        exchange.finish(outcome, counted_bytes);
                        full_body(body)
                    }
                    ResponsePayload::Stream(body, filter) => {
                        exchange.stream_response_body(outcome, body, login, *filter)
                    }
                });
            }
            Err(failure) => failure,
        };
        let (outcome, response) = match failure {
            ForwardError::Refused(refusal) => {
                (RequestOutcome::Refused(refusal.message.clone()), refusal_response(&refusal))
            }
            ForwardError::Aborted(refusal) => {
                (RequestOutcome::Aborted(refusal.message.clone()), refusal_response(&refusal))
            }
            ForwardError::Upstream(refusal) => (RequestOutcome::Failed("502".into()), bad_gateway(&refusal)),
        };
        exchange.finish(outcome, 0);
        response
    }

    async fn forward(
        &self,
        exchange: &mut HttpExchange,
        parts: &Parts,
        body: Incoming,
    ) -> Result<(Response<ResponsePayload>, Option<UpstreamLogin>), ForwardError> {
        let head = self.authorize(exchange, parts, body.size_hint().exact())?;
        let (response, login) = self.send_with_retry(exchange, &head, body).await?;
        let (session, request_info) = (&exchange.session, RequestInfo::from_parts(parts));
        let rules = ResponseRules {
            mask: self.headers.mask(login.as_ref())?,
            must_be_masked: self.must_be_masked,
            has_byte_limit: session.remaining_limits().bytes.is_some(),
            range: head.range,
            links: LinkRewriter { upstream: &self.upstream_origins, gate: &request_info.origin },
        };
        let (mut response, transfer) = rules.apply(response).map_err(ForwardError::Upstream)?.into_parts();
        let payload = match transfer {
            BodyTransfer::Empty => ResponsePayload::Buffered { body: Bytes::new(), counted_bytes: 0 },
            BodyTransfer::Buffered(body, mut filter) => {
                let reading = exchange.run_while_allowed(login.as_ref(), read_filtered(body, &mut filter));
                let body = reading.await.map_err(ForwardError::Aborted)?.map_err(ForwardError::Upstream)?;
                session.charge_usage(0, filter.passed_bytes()).map_err(ForwardError::Aborted)?;
                if filter.has_changed() {
                    response.headers.insert(header::CONTENT_LENGTH, body.len().into());
                    remove_checksums(&mut response.headers);
                }
                ResponsePayload::Buffered { body, counted_bytes: filter.passed_bytes() }
            }
            BodyTransfer::Streamed(body, filter) => {
                // If the length is known to exceed the byte limit, charge it now, which fails before anything is sent.
                let length = response
                    .headers
                    .get(header::CONTENT_LENGTH)
                    .and_then(|value| value.to_str().ok()?.parse().ok());
                if let (Some(length), Some(remaining_bytes)) =
                    (length.or(body.size_hint().exact()), session.remaining_limits().bytes)
                    && length > remaining_bytes
                {
                    session.charge_usage(0, length).map_err(ForwardError::Aborted)?;
                }
                ResponsePayload::Stream(body, Box::new(filter))
            }
        };
        Ok((Response::from_parts(response, payload), login))
    }

    fn authorize(
        &self,
        exchange: &mut HttpExchange,
        parts: &Parts,
        length: Option<u64>,
    ) -> Result<UpstreamRequestHead, Refusal> {
        exchange.session.count_request()?;
        forwarded::check_supported(&parts.method, &parts.headers)?;
        let path = exchange.authorize()?;
        let target = parts.uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let target = match target.parse() {
            Ok(target) if path.starts_with('/') => target,
            Ok(_) | Err(_) => {
                let message = "the path does not begin with a slash, or the query is too long";
                return Err(Refusal::new(RefusalCause::Malformed, message, ""));
            }
        };
        let mut headers = forwarded::headers_for_upstream(&parts.headers, &self.headers);
        coding::restrict_accept_encoding(&mut headers, self.must_be_masked);
        let mut range = None;
        if self.must_be_masked {
            // The mask would not find the secret in UTF-16.
            headers.remove(header::ACCEPT_CHARSET);
            if [Method::GET, Method::HEAD].contains(&parts.method) {
                range = ByteRange::widen(&mut headers);
            }
        }
        match length {
            Some(0) if !parts.headers.contains_key(header::CONTENT_LENGTH) => {}
            Some(length) => drop(headers.insert(header::CONTENT_LENGTH, length.into())),
            None => drop(headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
        }
        // A server that expects no body here would parse it as the next request, which has not been authorized.
        if length != Some(0) && ![Method::POST, Method::PUT, Method::PATCH].contains(&parts.method) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(UpstreamRequestHead {
            method: parts.method.clone(),
            url: self.upstream.url_for(target),
            headers,
            range,
        })
    }

    /// Sends the request. A 401 means that it was not executed, so it is safe to retry once with a newer login.
    async fn send_with_retry(
        &self,
        exchange: &HttpExchange,
        head: &UpstreamRequestHead,
        body: Incoming,
    ) -> Result<(Response<Incoming>, Option<UpstreamLogin>), ForwardError> {
        let session = &exchange.session;
        let (buffered, body) =
            if body.size_hint().exact().is_some_and(|length| length <= MAX_RETRY_BODY_BYTES) {
                let buffered = exchange.run_while_allowed(None, read_request_body(body)).await.flatten()?;
                (Some(buffered.clone()), full_body(buffered))
            } else {
                (None, exchange.stream_request_body(body))
            };
        let login = exchange.run_while_allowed(None, session.login()).await.flatten()?;
        let response = self.send(exchange, head, login.as_ref(), body).await?;
        let may_retry = self.login_rotates && response.status() == StatusCode::UNAUTHORIZED;
        if may_retry && let (Some(buffered), Some(old)) = (buffered, &login) {
            let newer = timeout(NEWER_LOGIN_TIMEOUT, session.wait_for_newer_login(old));
            if let Ok(Ok(newer)) =
                exchange.run_while_allowed(None, newer).await.map_err(ForwardError::Aborted)?
            {
                drop((response, login));
                return Ok((
                    self.send(exchange, head, Some(&newer), full_body(buffered)).await?,
                    Some(newer),
                ));
            }
        }
        Ok((response, login))
    }

    async fn send(
        &self,
        exchange: &HttpExchange,
        head: &UpstreamRequestHead,
        login: Option<&UpstreamLogin>,
        body: HttpBody,
    ) -> Result<Response<Incoming>, ForwardError> {
        let mut request = Request::new(body);
        (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), head.url.clone());
        *request.headers_mut() = head.headers.clone();
        request.headers_mut().extend(self.headers.fill(login)?);
        let upstream_error = |message: &str| {
            ForwardError::Upstream(Refusal::new(RefusalCause::Unavailable, message, "check the upstream"))
        };
        let sending =
            with_idle_timeout(UPSTREAM_IDLE_TIMEOUT, &exchange.upload_progress, self.upstream.send(request));
        let sent = exchange.run_while_allowed(login, sending).await;
        let response = sent
            .map_err(ForwardError::Aborted)?
            .ok_or_else(|| upstream_error("the upstream did not respond in time"))?;
        let response = response.map_err(ForwardError::Upstream)?;
        if let Some(login) = login {
            login.record_response_to(head.method.as_str(), head.url.path(), response.status().as_u16());
        }
        if response.status().is_informational() {
            return Err(upstream_error("the upstream switched to another protocol"));
        }
        Ok(response)
    }
}

/// Returns the upstream's own bytes if the filter has changed nothing.
async fn read_filtered(body: Incoming, filter: &mut BodyFilter) -> Result<Bytes, Refusal> {
    let Ok(Ok(collected)) = timeout(UPSTREAM_IDLE_TIMEOUT, body.collect()).await else {
        return Err(Refusal::new(
            RefusalCause::Unavailable,
            "the upstream's response was interrupted",
            "check the upstream",
        ));
    };
    let original = collected.to_bytes();
    let filtered = filter.push(original.clone(), AfterChunk::End).await?;
    Ok(if filter.has_changed() { filtered } else { original })
}

async fn read_request_body(body: Incoming) -> Result<Bytes, Refusal> {
    match timeout(CALLER_STALL_TIMEOUT, body.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(_)) | Err(_) => {
            Err(Refusal::new(RefusalCause::Malformed, "the request body is incomplete", ""))
        }
    }
}
