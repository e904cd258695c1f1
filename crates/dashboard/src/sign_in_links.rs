//! Sign-in links for `revolve ui`. A link can be used once, expires quickly and works only on the node that issued it.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use axum::{
    extract::{Path, Request, State as Context},
    http::{StatusCode, header},
    response::Response,
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use http_api::{problem::ProblemResponse, response::json_response};
use maud::html;
use secrecy::{ExposeSecret as _, SecretString};

use crate::{
    DashboardContext, document::render_bare_page, login, notice::FormDraft, redirects::SIGN_IN_PATH,
};

const LINK_TTL: Duration = Duration::from_secs(600);
/// Maximum number of unused links.
const MAX_PENDING_LINKS: usize = 1_000;

/// The data that this node holds for browsers that are signing in.
#[derive(Default)]
pub(crate) struct PendingSignIns {
    /// The tokens of unused links.
    tokens: OneTimeStore<SecretString>,
    pub(super) drafts: OneTimeStore<FormDraft>,
}

/// Stores values under random codes. Each value can be retrieved once.
pub(super) struct OneTimeStore<T>(Mutex<HashMap<String, (Instant, T)>>);

impl<T> Default for OneTimeStore<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> OneTimeStore<T> {
    /// Stores the value and returns its code, or `None` if the store already holds `capacity` values.
    pub(super) fn put(&self, value: T, ttl: Duration, capacity: usize) -> Option<String> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        entries.retain(|_, (expires, _)| now < *expires);
        if entries.len() >= capacity {
            return None;
        }
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).expect("the system random number generator is available");
        let code = BASE64_URL_SAFE_NO_PAD.encode(random);
        entries.insert(code.clone(), (now + ttl, value));
        Some(code)
    }

    /// Drops the values that have expired.
    pub(super) fn drop_expired(&self) {
        let now = Instant::now();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|_, (expires, _)| now < *expires);
    }

    pub(super) fn take(&self, code: &str) -> Option<T> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (expires, value) = entries.remove(code)?;
        (Instant::now() < expires).then_some(value)
    }
}

pub(super) async fn create_link(
    Context(context): Context<Arc<DashboardContext>>,
    request: Request,
) -> Result<Response, ProblemResponse> {
    let authorization = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = authorization.and_then(|value| value.split_once(' ')).map_or("", |(_, token)| token.trim());
    if let Err(error) = login::session_cookie(&context, token).await {
        return Err(ProblemResponse::new(
            StatusCode::UNAUTHORIZED,
            "unauthenticated",
            error.to_string(),
            "use a token that was issued to a person",
        ));
    }
    let Some(code) =
        context.pending_sign_ins.tokens.put(token.to_owned().into(), LINK_TTL, MAX_PENDING_LINKS)
    else {
        let message = "too many sign-in links are pending";
        return Err(ProblemResponse::new(
            StatusCode::TOO_MANY_REQUESTS,
            "overloaded",
            message,
            "try again in a few minutes",
        ));
    };
    Ok(json_response(
        StatusCode::OK,
        &serde_json::json!({ "path": format!("/ui/link/{code}"), "lasts": LINK_TTL.as_secs() }),
    ))
}

pub(super) async fn redeem_link(
    Context(context): Context<Arc<DashboardContext>>,
    Path(code): Path<String>,
) -> Response {
    if let Some(token) = context.pending_sign_ins.tokens.take(&code)
        && let Ok(cookie) = login::session_cookie(&context, token.expose_secret()).await
    {
        let mut response = login::same_site_redirect(crate::HOME);
        response.headers_mut().append(header::SET_COOKIE, cookie);
        return response;
    }
    let body = html! {
        p role="alert" { "The link was already used or has expired." }
        p { "Next: " code { "revolve ui" } " creates a new link, or " a href=(SIGN_IN_PATH) { "sign in with a token" } "." }
    };
    render_bare_page(StatusCode::GONE, "This link is no longer valid", &body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once() {
        let links = PendingSignIns::default().tokens;
        let code = links.put("secret".to_owned().into(), LINK_TTL, 1).unwrap();
        assert!(links.put("too many".to_owned().into(), LINK_TTL, 1).is_none());
        assert!(links.take("another").is_none());
        assert_eq!(links.take(&code).unwrap().expose_secret(), "secret");
        assert!(links.take(&code).is_none());
        let expired = links.put("secret".to_owned().into(), Duration::ZERO, 1).unwrap();
        assert!(links.take(&expired).is_none());
    }
}
