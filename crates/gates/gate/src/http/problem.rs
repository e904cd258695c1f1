//! Converts refusals to problem documents (RFC 9457), with the same fields as the cluster's errors.

use http::{HeaderValue, Response, StatusCode, header};
use serde_json::json;

use super::{HttpBody, full_body};
use crate::{Refusal, RefusalCause};

pub fn refusal_response(refusal: &Refusal) -> Response<HttpBody> {
    let (status, code) = match refusal.cause {
        RefusalCause::Unauthenticated => (StatusCode::UNAUTHORIZED, "unproven"),
        RefusalCause::Malformed => (StatusCode::BAD_REQUEST, "malformed"),
        RefusalCause::Forbidden => (StatusCode::FORBIDDEN, "forbidden"),
        RefusalCause::NeedsApproval => (StatusCode::FORBIDDEN, "needs_approval"),
        RefusalCause::LimitExceeded => (StatusCode::TOO_MANY_REQUESTS, "limit"),
        RefusalCause::Ended => (StatusCode::FORBIDDEN, "ended"),
        RefusalCause::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
    };
    let mut response = problem_response(status, code, refusal);
    let seconds = match refusal.cause {
        RefusalCause::LimitExceeded => "60",
        RefusalCause::Unavailable => "1",
        RefusalCause::Unauthenticated
        | RefusalCause::Malformed
        | RefusalCause::Forbidden
        | RefusalCause::NeedsApproval
        | RefusalCause::Ended => {
            return response;
        }
    };
    response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(seconds));
    response
}

/// Has no `Retry-After`, because the upstream may already have executed the request.
pub(super) fn bad_gateway(refusal: &Refusal) -> Response<HttpBody> {
    problem_response(StatusCode::BAD_GATEWAY, "upstream_failed", refusal)
}

fn problem_response(status: StatusCode, code: &str, refusal: &Refusal) -> Response<HttpBody> {
    let document = json!({
        "type": "about:blank",
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "code": code,
        "detail": refusal.message,
        "remedy": refusal.remedy,
    });
    let mut response = Response::new(full_body(format!("{document}\n")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
