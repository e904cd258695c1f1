//! Tracks the time of the user's last visit. It is stored in a cookie so that it survives node restarts.

use std::time::Duration;

use axum::{extract::Request, http::header, middleware::Next, response::Response};
use model::time::{Span, Time};

use super::index::key;
use crate::{HOME, request, request::PageRequest};

/// A visit ends after this much inactivity.
const PAUSE: Span = Span::minutes(30);
const COOKIE_TTL: Duration = Duration::from_secs(90 * 86_400);

/// Middleware that records the time of each page view. Live refreshes do not count, because the user may be away.
pub(crate) async fn remember(page: PageRequest, request: Request, next: Next) -> Response {
    let is_page_view = !page.is_posted && !page.renews;
    let mut response = next.run(request).await;
    if is_page_view {
        let value = format!("{}.{}", ended(&page).unwrap_or_default().0, page.now.0);
        let cookie = request::set(page.context(), &name(&page), &value, HOME, "Strict", COOKIE_TTL);
        if let Some(cookie) = cookie {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
    }
    response
}

/// Returns when the previous visit ended, or `None` during the first visit.
pub(super) fn ended(request: &PageRequest) -> Option<Time> {
    let (earlier, latest) = request.cookie(&name(request))?.split_once('.')?;
    let (earlier, latest) = (Time(earlier.parse().ok()?), Time(latest.parse().ok()?));
    let ended = if request.now.since(latest) > PAUSE { latest } else { earlier };
    (Time(1)..=request.now).contains(&ended).then_some(ended)
}

/// The name includes a hash of the principal, so that users who share a browser have separate cookies.
fn name(request: &PageRequest) -> String {
    request::cookie_name(request.context(), &format!("seen-{:x}", key(&request.caller.principal)))
}
