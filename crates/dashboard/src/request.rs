//! Authenticates page requests and parses their forms. The token is stored in a cookie that scripts and other sites
//! cannot use.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    body::to_bytes,
    extract::{FromRequest, FromRequestParts, Request, State as Context},
    http::{
        Extensions, HeaderMap, HeaderValue, Method, StatusCode, Uri, header,
        request::Parts,
        uri::{Authority, PathAndQuery},
    },
    middleware::Next,
    response::{IntoResponse as _, Redirect, Response},
};
use model::{State, time::Time};
use node::{
    auth::{
        authenticator::{AUTHENTICATED, Caller},
        permission::{Action, check_role},
    },
    error::CallError,
    service::admin,
};
use tonic::{Request as Call, metadata::MetadataMap};

use crate::{DashboardContext, HOME, layout::PageError, live, login, notice};

/// The session cookie's name without the cluster suffix. Earlier releases used this name on its own.
const COOKIE: &str = "revolve";
/// An idle user must sign in again after this long.
const IDLE: Duration = Duration::from_secs(3_600);
/// How long a page waits for the latest state before it falls back to this node's local state.
const READ_WITHIN: Duration = Duration::from_secs(2);
const FORM_BYTES: usize = 64 << 10;

/// An authenticated request for a page.
pub(super) struct PageRequest {
    pub(super) service: admin::Service,
    pub(super) caller: Caller,
    pub(super) query: BTreeMap<String, String>,
    /// The path and query string of the page.
    pub(super) address: String,
    pub(super) now: Time,
    /// Whether this is a live refresh of an open page.
    pub(super) renews: bool,
    /// Whether this is a form submission. The resulting page cannot be reloaded from its URL.
    pub(super) is_posted: bool,
    /// Set when the page shows local state that the cluster has not confirmed.
    is_unconfirmed: AtomicBool,
    headers: HeaderMap,
    context: Arc<DashboardContext>,
    extensions: Extensions,
}

pub(super) struct Form(Vec<(String, String)>);

impl PageRequest {
    /// Wraps `message` in a service request on behalf of the user.
    pub(super) fn with<M>(&self, message: M) -> Call<M> {
        Call::from_parts(MetadataMap::new(), self.extensions.clone(), message)
    }

    pub(super) fn may(&self, action: Action) -> bool {
        check_role(self.caller.role, action).is_ok()
    }

    /// Returns a trimmed query parameter, or an empty string if it is missing.
    pub(super) fn asked(&self, name: &str) -> &str {
        self.query.get(name).map_or("", |value| value.trim())
    }

    /// Returns the latest state, or this node's local state if no leader confirms it in time.
    pub(super) async fn state(&self) -> Result<Arc<State>, PageError> {
        let call = self.context.authorize(&self.with(()), Action::Read).await?;
        match tokio::time::timeout(READ_WITHIN, call.current_state()).await {
            Ok(Ok(state)) => Ok(state),
            Ok(Err(error @ CallError::Refused(_))) => Err(call.refuse(&error).into()),
            Ok(Err(_)) | Err(_) => {
                self.is_unconfirmed.store(true, Ordering::Relaxed);
                Ok(call.local_state())
            }
        }
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// Returns this node's local state without contacting the cluster or checking permissions.
    pub(super) fn local_state(&self) -> Arc<State> {
        self.context.consensus.local()
    }

    pub(super) const fn context(&self) -> &Arc<DashboardContext> {
        &self.context
    }

    pub(super) fn cookie(&self, name: &str) -> Option<&str> {
        cookie(&self.headers, name)
    }
}

impl FromRequestParts<Arc<DashboardContext>> for PageRequest {
    type Rejection = Response;

    async fn from_request_parts(
        parts: &mut Parts,
        context: &Arc<DashboardContext>,
    ) -> Result<Self, Response> {
        let Ok(Ok(caller)) = AUTHENTICATED.try_with(Clone::clone) else {
            return Err(Redirect::to(login::PATH).into_response());
        };
        let query = parts.uri.query().unwrap_or_default();
        Ok(Self {
            service: admin::Service::new(Arc::clone(&context.node)),
            caller,
            query: serde_urlencoded::from_str(query).unwrap_or_default(),
            address: address(parts),
            now: context.consensus.now(),
            renews: parts.headers.contains_key(live::SHOWN),
            is_posted: parts.method == Method::POST,
            is_unconfirmed: AtomicBool::new(false),
            headers: parts.headers.clone(),
            context: Arc::clone(context),
            extensions: parts.extensions.clone(),
        })
    }
}

impl FromRequest<Arc<DashboardContext>> for Form {
    type Rejection = PageError;

    async fn from_request(request: Request, _: &Arc<DashboardContext>) -> Result<Self, PageError> {
        let invalid = |reason: &str| {
            PageError::new(StatusCode::BAD_REQUEST, format!("failed to read the form: {reason}"))
        };
        let body = to_bytes(request.into_body(), FORM_BYTES).await.map_err(|_| invalid("it is too long"))?;
        serde_urlencoded::from_bytes(&body).map(Self).map_err(|error| invalid(&error.to_string()))
    }
}

impl Form {
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the last value of a field, or an empty string if it is missing.
    pub(super) fn get(&self, name: &str) -> &str {
        self.all(name).pop().unwrap_or_default()
    }

    /// Returns all values of a repeated field.
    pub(super) fn all(&self, name: &str) -> Vec<&str> {
        self.fields().filter(|(field, _)| *field == name).map(|(_, value)| value.trim()).collect()
    }
}

/// Requires a valid token in the cookie, and otherwise redirects to the sign-in page.
pub(super) async fn require_sign_in(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
    next: Next,
) -> Response {
    if let Err(error) = check_origin(&request) {
        return error.into_response();
    }
    let (headers, is_posted) = (request.headers().clone(), request.method() == Method::POST);
    if headers.contains_key("hx-request") {
        // The request comes from a page of an earlier release that is still open. Tell its script to reload the page.
        return [("hx-refresh", "true")].into_response();
    }
    let token = cookie(&headers, &cookie_name(&context, COOKIE))
        .or_else(|| cookie(&headers, COOKIE))
        .unwrap_or_default();
    let is_refresh = headers.contains_key(live::SHOWN);
    let Ok(caller) = caller(&context, token).await else {
        if is_posted {
            return notice::interrupt(&context, request).await;
        }
        let address = address(&request.into_parts().0);
        return if is_refresh {
            StatusCode::UNAUTHORIZED.into_response()
        } else if token.is_empty() && said(&headers, "sec-fetch-site") == Some("cross-site") {
            // Browsers withhold the cookie after a cross-site navigation, but send it when this page redirects.
            login::again(&address)
        } else {
            Redirect::to(&login::address(&address)).into_response()
        };
    };
    let mut response = AUTHENTICATED.scope(Ok(caller), next.run(request)).await;
    let cookie = match (is_posted, is_refresh) {
        (true, _) => notice::accepted(&context, &response),
        (false, false) => keep(&context, token),
        (false, true) => None,
    };
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    live::deliver(&headers, context.consensus.now(), response).await
}

pub(super) async fn caller(context: &DashboardContext, token: &str) -> Result<Caller, CallError> {
    let mut metadata = MetadataMap::new();
    if let Ok(bearer) = format!("Bearer {token}").parse() {
        metadata.insert("authorization", bearer);
    }
    context.authenticator.authenticate(&metadata).await.map_err(|refused| refused.error)
}

/// Rejects a POST that did not come from one of the dashboard's own pages (CSRF protection).
pub(super) fn check_origin(request: &Request) -> Result<(), PageError> {
    if request.method() != Method::POST {
        return Ok(());
    }
    let headers = request.headers();
    let host = request.uri().authority().map(Authority::as_str).or_else(|| said(headers, "host"));
    let is_same_origin = match (said(headers, "sec-fetch-site"), said(headers, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").map(|(_, from)| from) == host,
        (None, None) => false,
    };
    if is_same_origin {
        return Ok(());
    }
    Err(PageError::new(
        StatusCode::FORBIDDEN,
        "cross-origin requests are not allowed: submit the form from this cluster's dashboard".to_owned(),
    ))
}

pub(super) fn said<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// Returns a query parameter, or an empty string if it is missing.
pub(super) fn query(uri: &Uri, name: &str) -> String {
    let all: BTreeMap<String, String> =
        serde_urlencoded::from_str(uri.query().unwrap_or_default()).unwrap_or_default();
    all.get(name).cloned().unwrap_or_default()
}

fn address(parts: &Parts) -> String {
    parts.uri.path_and_query().map_or(HOME, PathAndQuery::as_str).to_owned()
}

pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let all = headers.get_all(header::COOKIE).into_iter().filter_map(|line| line.to_str().ok());
    all.flat_map(|line| line.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .find_map(|(key, value)| (key == name).then_some(value))
}

/// Adds a per-cluster suffix to `name`, because browsers share cookies between all ports of a host.
pub(super) fn cookie_name(context: &DashboardContext, name: &str) -> String {
    format!("{name}-{:x}", context.consensus.local().founded().0)
}

/// Builds the session cookie. Returns `None` if the token is not a valid cookie value.
pub(super) fn keep(context: &DashboardContext, token: &str) -> Option<HeaderValue> {
    is_plain(token).then(|| set(context, &cookie_name(context, COOKIE), token, HOME, "Strict", IDLE))?
}

pub(super) fn forget(context: &DashboardContext) -> Vec<HeaderValue> {
    let names = [cookie_name(context, COOKIE), COOKIE.to_owned()];
    names.iter().filter_map(|name| set(context, name, "", HOME, "Strict", Duration::ZERO)).collect()
}

pub(super) fn set(
    context: &DashboardContext,
    name: &str,
    value: &str,
    path: &str,
    same_site: &str,
    ttl: Duration,
) -> Option<HeaderValue> {
    let secure = if context.tls.speaks_plain_text() { "" } else { "; Secure" };
    let max_age = ttl.as_secs();
    let text =
        format!("{name}={value}; Path={path}; Max-Age={max_age}; HttpOnly; SameSite={same_site}{secure}");
    let mut value = HeaderValue::from_str(&text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

fn is_plain(token: &str) -> bool {
    !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic() && !b"\";,\\".contains(&byte))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn sent(headers: &[(&str, &str)]) -> Result<(), StatusCode> {
        let mut request = Request::post("/ui/do/approve").header("host", "node:7800");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check_origin(&request.body(Body::empty()).unwrap()).map_err(|error| error.status())
    }

    #[test]
    fn only_same_origin_posts_are_accepted() {
        assert_eq!(sent(&[("sec-fetch-site", "same-origin")]), Ok(()));
        assert_eq!(sent(&[("origin", "https://node:7800")]), Ok(()));
        for other in [
            &[][..],
            &[("sec-fetch-site", "same-site"), ("origin", "https://node:7800")],
            &[("sec-fetch-site", "cross-site")],
            &[("origin", "https://elsewhere:7800")],
            &[("origin", "null")],
        ] {
            assert_eq!(sent(other), Err(StatusCode::FORBIDDEN), "{other:?}");
        }
    }

    #[test]
    fn a_cookie_is_found_among_others() {
        let mut headers = HeaderMap::new();
        headers.append("cookie", "a=1; revolve=t.x=y; b=2".parse().unwrap());
        assert_eq!(cookie(&headers, COOKIE), Some("t.x=y"));
        assert_eq!(cookie(&headers, "c"), None);
    }
}
