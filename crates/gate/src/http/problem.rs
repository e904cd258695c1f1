//! Converts refusals to problem documents (RFC 9457), with the same fields as the cluster's errors.

use http::{HeaderValue, Response, StatusCode, header};
use serde_json::json;

use super::{Body, full};
use crate::{Cause, Refusal};

pub fn refused(refusal: &Refusal) -> Response<Body> {
    let (status, code) = match refusal.cause {
        Cause::Unproven => (StatusCode::UNAUTHORIZED, "unproven"),
        Cause::Malformed => (StatusCode::BAD_REQUEST, "malformed"),
        Cause::Forbidden => (StatusCode::FORBIDDEN, "forbidden"),
        Cause::NeedsApproval => (StatusCode::FORBIDDEN, "needs_approval"),
        Cause::Limit => (StatusCode::TOO_MANY_REQUESTS, "limit"),
        Cause::Ended => (StatusCode::FORBIDDEN, "ended"),
        Cause::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
    };
    let mut response = problem(status, code, refusal);
    let seconds = match refusal.cause {
        Cause::Limit => "60",
        Cause::Unavailable => "1",
        Cause::Unproven | Cause::Malformed | Cause::Forbidden | Cause::NeedsApproval | Cause::Ended => {
            return response;
        }
    };
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(seconds));
    response
}

/// Has no `Retry-After`, because the upstream may already have executed the request.
pub(super) fn bad_gateway(refusal: &Refusal) -> Response<Body> {
    problem(StatusCode::BAD_GATEWAY, "upstream_failed", refusal)
}

fn problem(status: StatusCode, code: &str, refusal: &Refusal) -> Response<Body> {
    let document = json!({
        "type": "about:blank",
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "code": code,
        "detail": refusal.message,
        "remedy": refusal.remedy,
    });
    let mut response = Response::new(full(format!("{document}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
