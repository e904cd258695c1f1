//! One request: it is judged, gets the secret, and goes to the upstream.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, request::Parts};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::{
    Body, Headers,
    connection::STALL,
    forwarded, full, path,
    problem::bad_gateway,
    refused,
    relay::{Exchange, SILENCE},
    upstream::Upstream,
};
use crate::{
    Cause, Refusal,
    config::{Listener, LoginSource},
    record::Outcome,
    session::{Login, Session},
};

/// A body of a known length up to this is kept, so that its request can be repeated with a newer login.
const KEPT_BYTES: u64 = 64 << 10;
/// How long a 401 is held back. The target may have a new password a moment before the gate hears of it.
const NEWER_LOGIN_WITHIN: Duration = Duration::from_secs(3);
/// What a record has of a method or path that was not understood.
const RECORDED_LETTERS: usize = 200;

pub(super) struct Proxy {
    upstream: Upstream,
    headers: Headers,
    has_secret: bool,
    rotates: bool,
    literals: bool,
}

/// A request as the upstream gets it, but for the secret.
struct Head {
    method: Method,
    url: Uri,
    headers: HeaderMap,
}

/// How a request ends without the upstream's answer.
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
    pub(super) const fn new(upstream: Upstream, headers: Headers, listener: &Listener) -> Self {
        Self {
            upstream,
            headers,
            has_secret: super::template::has_login(listener),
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
        let short = |text: &str| text.chars().take(RECORDED_LETTERS).collect();
        let query = parts.uri.query().filter(|_| self.literals).map(str::to_owned);
        let mut exchange =
            Exchange::begin(session, short(parts.method.as_str()), short(parts.uri.path()), query);
        let answered = async {
            let head = self.judge(&mut exchange, &parts, body.size_hint().exact())?;
            let (response, login) = self.ask(&exchange, &head, body).await?;
            let mask = self.headers.mask(login.as_ref())?;
            let mut headers = forwarded::to_caller(response.headers(), &mask).map_err(Failure::Upstream)?;
            self.keep_redirect_here(&mut headers);
            // A length that is known to be too much gets a refusal instead of half an answer.
            if let (Some(length), Some(left)) =
                (response.body().size_hint().exact(), exchange.session.left().bytes)
                && length > left
            {
                exchange.session.spend(0, length).map_err(Failure::Cut)?;
            }
            Ok::<_, Failure>((response, headers, login, mask))
        };
        let (outcome, response) = match answered.await {
            Ok((response, headers, login, mask)) => {
                let status = response.status();
                let mut answer = Response::new(exchange.download(status, response.into_body(), login, mask));
                (*answer.status_mut(), *answer.headers_mut()) = (status, headers);
                return answer;
            }
            Err(Failure::Refused(refusal)) => (Outcome::Refused(refusal.message.clone()), refused(&refusal)),
            Err(Failure::Cut(refusal)) => (Outcome::Cut(refusal.message.clone()), refused(&refusal)),
            Err(Failure::Upstream(refusal)) => (Outcome::Failed("502".into()), bad_gateway(&refusal)),
        };
        exchange.end(outcome, 0);
        response
    }

    fn judge(&self, exchange: &mut Exchange, parts: &Parts, length: Option<u64>) -> Result<Head, Refusal> {
        let query = parts.uri.query();
        let understood = forwarded::check(&parts.method, query.unwrap_or_default(), &parts.headers)
            .and_then(|()| path::normalise(parts.uri.path()));
        exchange.path = match understood {
            Ok(path) => path,
            Err(refusal) => return exchange.session.count_request().and(Err(refusal)),
        };
        exchange.session.check(&exchange.request())?;

        let target =
            query.map_or_else(|| exchange.path.clone(), |query| format!("{}?{query}", exchange.path));
        let target =
            target.parse().map_err(|_| Refusal::new(Cause::Malformed, "the query is too long", ""))?;
        let mut headers = forwarded::to_upstream(&parts.headers, &self.headers, self.has_secret);
        match length {
            Some(0) if !parts.headers.contains_key(header::CONTENT_LENGTH) => {}
            Some(length) => drop(headers.insert(header::CONTENT_LENGTH, length.into())),
            None => drop(headers.insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"))),
        }
        // A server that expects no body here would read it as the start of the next request, which nobody has judged.
        if length != Some(0) && ![Method::POST, Method::PUT, Method::PATCH].contains(&parts.method) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(Head { method: parts.method.clone(), url: self.upstream.url(target), headers })
    }

    /// A 401 says that the request was not carried out, so it may be repeated once there is a newer login.
    async fn ask(
        &self,
        exchange: &Exchange,
        head: &Head,
        body: Incoming,
    ) -> Result<(Response<Incoming>, Option<Login>), Failure> {
        let session = &exchange.session;
        let (kept, body) = if body.size_hint().exact().is_some_and(|length| length <= KEPT_BYTES) {
            let kept = exchange.unless_cut(None, read(body)).await.flatten()?;
            (Some(kept.clone()), full(kept))
        } else {
            (None, exchange.upload(body))
        };
        let login = exchange.unless_cut(None, session.login()).await.flatten()?;
        let response = self.send(exchange, head, login.as_ref(), body).await?;
        let may_repeat = self.rotates && response.status() == StatusCode::UNAUTHORIZED;
        if may_repeat && let (Some(kept), Some(old)) = (kept, &login) {
            let newer = timeout(NEWER_LOGIN_WITHIN, session.login_after(old));
            if let Ok(Ok(newer)) = exchange.unless_cut(None, newer).await.map_err(Failure::Cut)? {
                drop((response, login));
                return Ok((self.send(exchange, head, Some(&newer), full(kept)).await?, Some(newer)));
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
        let sent = exchange.unless_cut(login, timeout(SILENCE, self.upstream.send(request))).await;
        let response =
            sent.map_err(Failure::Cut)?.map_err(|_| failed("the upstream did not answer in time"))?;
        let response = response.map_err(Failure::Upstream)?;
        if response.status().is_informational() {
            return Err(failed("the upstream changed to another protocol"));
        }
        Ok(response)
    }

    /// A caller that follows a redirect within the upstream comes back to the gate, and is judged again.
    fn keep_redirect_here(&self, headers: &mut HeaderMap) {
        let local =
            headers.get(header::LOCATION).and_then(|location| self.upstream.local(location.as_bytes()));
        if let Some(local) = local.and_then(|local| HeaderValue::from_bytes(local).ok()) {
            headers.insert(header::LOCATION, local);
        }
    }
}

async fn read(body: Incoming) -> Result<Bytes, Refusal> {
    match timeout(STALL, body.collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(_)) | Err(_) => {
            Err(Refusal::new(Cause::Malformed, "the request's body did not arrive whole", ""))
        }
    }
}
