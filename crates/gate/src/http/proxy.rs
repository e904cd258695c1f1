//! Handles one HTTP request: authorizes it, adds the secret, and forwards it to the upstream.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::{
    Arrival, Body, Headers, Settings, coding,
    connection::STALL,
    filter::{BodyFilter, Next},
    forwarded, full,
    links::LinkRewriter,
    problem::bad_gateway,
    range::ByteRange,
    refused,
    relay::{Exchange, SILENCE, unless_silent},
    response::{ResponseRules, Transfer, remove_checksums},
    upstream::Upstream,
};
use crate::{
    Cause, Refusal,
    record::Outcome,
    session::{Callers, Listener, Login, LoginSource, Session},
};

/// A request body of known length up to this size is buffered, so that the request can be retried with a newer login.
const KEPT_BYTES: u64 = 64 << 10;
/// How long a 401 waits for a newer login. The target's password may change just before the gate is notified.
const NEWER_LOGIN_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Proxy {
    upstream: Upstream,
    headers: Headers,
    upstream_origins: Vec<String>,
    allow_encoded_slashes: bool,
    /// Callers with their own proof must not learn the secret. A caller with the fixed password is the application that
    /// the secret belongs to.
    must_be_masked: bool,
    rotates: bool,
    literals: bool,
}

/// The head of the upstream request, before the secret is added.
struct Head {
    method: Method,
    url: Uri,
    headers: HeaderMap,
    /// The range that the caller requested, if `headers` request a wider one.
    range: Option<ByteRange>,
}

/// The body of the caller's response.
enum Payload {
    Whole { body: Bytes, counted_bytes: u64 },
    Stream(Incoming, Box<BodyFilter>),
}

/// Why the caller does not get the upstream's response.
enum Failure {
    Refused(Refusal),
    Cut(Refusal),
    Upstream(Refusal),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Proxy {
    pub(super) fn new(upstream: Upstream, settings: &Settings, listener: &Listener) -> Self {
        Self {
            upstream_origins: upstream.origins(),
            upstream,
            headers: settings.headers.clone(),
            allow_encoded_slashes: settings.allow_encoded_slashes,
            must_be_masked: super::template::has_login(listener)
                && matches!(listener.callers, Callers::Proven { .. }),
            rotates: matches!(listener.login, LoginSource::Credential(_)),
            literals: listener.literals,
        }
    }

    pub(super) async fn answer(
        self: Arc<Self>,
        session: Session,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let mut exchange = Exchange::begin(session, &parts, self.literals, self.allow_encoded_slashes);
        let failure = match self.forward(&mut exchange, &parts, body).await {
            Ok((response, login)) => {
                let status = response.status();
                let outcome = if status.as_u16() < 400 {
                    Outcome::Done
                } else {
                    Outcome::Failed(status.as_str().to_owned())
                };
                return response.map(|payload| match payload {
                    Payload::Whole { body, counted_bytes } => {
                        exchange.end(outcome, counted_bytes);
                        full(body)
                    }
                    Payload::Stream(body, filter) => exchange.download(outcome, body, login, *filter),
                });
            }
            Err(failure) => failure,
        };
        let (outcome, response) = match failure {
            Failure::Refused(refusal) => (Outcome::Refused(refusal.message.clone()), refused(&refusal)),
            Failure::Cut(refusal) => (Outcome::Cut(refusal.message.clone()), refused(&refusal)),
            Failure::Upstream(refusal) => (Outcome::Failed("502".into()), bad_gateway(&refusal)),
        };
        exchange.end(outcome, 0);
        response
    }

    async fn forward(
        &self,
        exchange: &mut Exchange,
        parts: &Parts,
        body: Incoming,
    ) -> Result<(Response<Payload>, Option<Login>), Failure> {
        let head = self.authorize(exchange, parts, body.size_hint().exact())?;
        let (response, login) = self.ask(exchange, &head, body).await?;
        let (session, arrival) = (&exchange.session, Arrival::of(parts));
        let rules = ResponseRules {
            mask: self.headers.mask(login.as_ref())?,
            must_be_masked: self.must_be_masked,
            has_byte_limit: session.left().bytes.is_some(),
            range: head.range,
            links: LinkRewriter { upstream: &self.upstream_origins, gate: &arrival.origin },
        };
        let (mut response, transfer) = rules.apply(response).map_err(Failure::Upstream)?.into_parts();
        let payload = match transfer {
            Transfer::Empty => Payload::Whole { body: Bytes::new(), counted_bytes: 0 },
            Transfer::Buffered(body, mut filter) => {
                let reading = exchange.unless_cut(login.as_ref(), read_filtered(body, &mut filter));
                let body = reading.await.map_err(Failure::Cut)?.map_err(Failure::Upstream)?;
                session.spend(0, filter.passed_bytes()).map_err(Failure::Cut)?;
                if filter.has_changed() {
                    response.headers.insert(header::CONTENT_LENGTH, body.len().into());
                    remove_checksums(&mut response.headers);
                }
                Payload::Whole { body, counted_bytes: filter.passed_bytes() }
            }
            Transfer::Streamed(body, filter) => {
                // If the length is known to exceed the byte limit, refuse now instead of sending half a response.
                let length = response
                    .headers
                    .get(header::CONTENT_LENGTH)
                    .and_then(|it| it.to_str().ok()?.parse().ok());
                if let (Some(length), Some(left)) =
                    (length.or(body.size_hint().exact()), session.left().bytes)
                    && length > left
                {
                    session.spend(0, length).map_err(Failure::Cut)?;
                }
                Payload::Stream(body, Box::new(filter))
            }
        };
        Ok((Response::from_parts(response, payload), login))
    }

    fn authorize(
        &self,
        exchange: &mut Exchange,
        parts: &Parts,
        length: Option<u64>,
    ) -> Result<Head, Refusal> {
        exchange.session.count_request()?;
        forwarded::check_supported(&parts.method, &parts.headers)?;
        let path = exchange.authorize()?;
        let target = parts.uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        let target = target.parse().ok().filter(|_| path.starts_with('/')).ok_or_else(|| {
            Refusal::new(
                Cause::Malformed,
                "the path does not begin with a slash, or the query is too long",
                "",
            )
        })?;
        let mut headers = forwarded::to_upstream(&parts.headers, &self.headers);
        coding::restrict_accepted(&mut headers, self.must_be_masked);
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
        Ok(Head { method: parts.method.clone(), url: self.upstream.url(target), headers, range })
    }

    /// Sends the request. A 401 means that it was not executed, so it is safe to retry once with a newer login.
    async fn ask(
        &self,
        exchange: &Exchange,
        head: &Head,
        body: Incoming,
    ) -> Result<(Response<Incoming>, Option<Login>), Failure> {
        let session = &exchange.session;
        let (buffered, body) = if body.size_hint().exact().is_some_and(|length| length <= KEPT_BYTES) {
            let buffered = exchange.unless_cut(None, read(body)).await.flatten()?;
            (Some(buffered.clone()), full(buffered))
        } else {
            (None, exchange.upload(body))
        };
        let login = exchange.unless_cut(None, session.login()).await.flatten()?;
        let response = self.send(exchange, head, login.as_ref(), body).await?;
        let may_retry = self.rotates && response.status() == StatusCode::UNAUTHORIZED;
        if may_retry && let (Some(buffered), Some(old)) = (buffered, &login) {
            let newer = timeout(NEWER_LOGIN_WITHIN, session.login_after(old));
            if let Ok(Ok(newer)) = exchange.unless_cut(None, newer).await.map_err(Failure::Cut)? {
                drop((response, login));
                return Ok((self.send(exchange, head, Some(&newer), full(buffered)).await?, Some(newer)));
            }
        }
        Ok((response, login))
    }

    async fn send(
        &self,
        exchange: &Exchange,
        head: &Head,
        login: Option<&Login>,
        body: Body,
    ) -> Result<Response<Incoming>, Failure> {
        let mut request = Request::new(body);
        (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), head.url.clone());
        *request.headers_mut() = head.headers.clone();
        request.headers_mut().extend(self.headers.fill(login)?);
        let failed = |message: &str| {
            Failure::Upstream(Refusal::new(Cause::Unavailable, message, "check the upstream"))
        };
        let sending = unless_silent(SILENCE, &exchange.upload_progress, self.upstream.send(request));
        let sent = exchange.unless_cut(login, sending).await;
        let response =
            sent.map_err(Failure::Cut)?.ok_or_else(|| failed("the upstream did not respond in time"))?;
        let response = response.map_err(Failure::Upstream)?;
        if response.status().is_informational() {
            return Err(failed("the upstream switched to another protocol"));
        }
        Ok(response)
    }
}

/// Returns the upstream's own bytes if the filter has changed nothing.
async fn read_filtered(body: Incoming, filter: &mut BodyFilter) -> Result<Bytes, Refusal> {
    let Ok(Ok(collected)) = timeout(SILENCE, body.collect()).await else {
        return Err(Refusal::new(
            Cause::Unavailable,
            "the upstream's response was interrupted",
            "check the upstream",
        ));
    };
    let original = collected.to_bytes();
    let filtered = filter.push(original.clone(), Next::End).await?;
    Ok(if filter.has_changed() { filtered } else { original })
}

async fn read(body: Incoming) -> Result<Bytes, Refusal> {
    match timeout(STALL, body.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(_)) | Err(_) => Err(Refusal::new(Cause::Malformed, "the request body is incomplete", "")),
    }
}
