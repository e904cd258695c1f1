//! Remembers in a cookie when the reader was last here, so that it holds across restarts of the node.

use std::time::Duration;

use axum::{extract::Request, http::header, middleware::Next, response::Response};
use model::time::{Span, Time};

use super::index::key;
use crate::dashboard::{
    HOME,
    request::{self, PageRequest},
};

/// A pause of this length ends a visit.
const PAUSE: Span = Span::minutes(30);
const COOKIE_TTL: Duration = Duration::from_secs(90 * 86_400);

/// Notes each page that a person opens. Live refreshes do not count: nobody may be looking.
pub(in crate::dashboard) async fn remember(visit: PageRequest, request: Request, next: Next) -> Response {
    let is_opened = !visit.is_posted && !visit.renews;
    let mut response = next.run(request).await;
    if is_opened {
        let value = format!("{}.{}", ended(&visit).unwrap_or_default().0, visit.now.0);
        let cookie = request::set(visit.context(), &name(&visit), &value, HOME, "Strict", COOKIE_TTL);
        if let Some(cookie) = cookie {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
    }
    response
}

/// When the visit before this one ended; `None` during the first.
pub(super) fn ended(visit: &PageRequest) -> Option<Time> {
    let (earlier, latest) = visit.cookie(&name(visit))?.split_once('.')?;
    let (earlier, latest) = (Time(earlier.parse().ok()?), Time(latest.parse().ok()?));
    let ended = if visit.now.since(latest) > PAUSE { latest } else { earlier };
    (Time(1)..=visit.now).contains(&ended).then_some(ended)
}

/// People who share a browser each have their own.
fn name(visit: &PageRequest) -> String {
    request::cookie_name(visit.context(), &format!("seen-{:x}", key(&visit.caller.principal)))
}
