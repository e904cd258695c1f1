//! CORS: pages of any origin may read key sets and status lists, and follow the feed. Such a page must send its own
//! token, because a browser adds neither cookies nor a client certificate to a request that the origin `*` allows.

use axum::{
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};

use crate::{FEED_SNAPSHOT_PATH, JWKS_PATH, WEBHOOK_KEYS_PATH, feed, status_list::STATUS_LISTS_PATH};

const REQUEST_HEADERS: &str =
    "authorization, cache-control, content-type, if-none-match, last-event-id, revolve-instance";
const RESPONSE_HEADERS: &str = "etag, retry-after, www-authenticate";
/// The longest time for which Chromium caches a preflight.
const PREFLIGHT_TTL_SECONDS: &str = "7200";

pub(super) async fn allow_other_origins(request: Request, next: Next) -> Response {
    let Some(method) = allowed_method(request.uri().path()) else { return next.run(request).await };
    let is_preflight = request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = if is_preflight {
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, method),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, REQUEST_HEADERS),
            (header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_TTL_SECONDS),
        ];
        (StatusCode::NO_CONTENT, allowed).into_response()
    } else {
        next.run(request).await
    };
    // Every response gets these headers, so that caches do not need `vary: origin`.
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(RESPONSE_HEADERS));
    response
}

fn allowed_method(path: &str) -> Option<&'static str> {
    let is_below = |prefix| path.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('/'));
    match path {
        JWKS_PATH | STATUS_LISTS_PATH | feed::FEED_PATH | FEED_SNAPSHOT_PATH => Some("GET"),
        feed::ACKNOWLEDGEMENTS_PATH | feed::LEAVE_PATH => Some("POST"),
        _ => (is_below(STATUS_LISTS_PATH) || is_below(WEBHOOK_KEYS_PATH)).then_some("GET"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestApi;

    const ORIGIN: (&str, &str) = ("origin", "https://app.example");
    const PREFLIGHT: [(&str, &str); 2] = [ORIGIN, ("access-control-request-method", "GET")];

    #[tokio::test]
    async fn cors_covers_responses_and_errors_but_never_allows_credentials() {
        let api = TestApi::new();
        let public = [JWKS_PATH, "/.well-known/webhook-keys/gate"];
        for path in public.into_iter().chain([
            STATUS_LISTS_PATH,
            "/v1/status-lists/orders-db",
            feed::FEED_PATH,
            FEED_SNAPSHOT_PATH,
        ]) {
            let preflight = api.request("", "OPTIONS", path, None, &PREFLIGHT).await;
            assert_eq!(preflight.status(), StatusCode::NO_CONTENT, "{path}");
            assert_eq!(preflight.headers()[header::ACCESS_CONTROL_ALLOW_METHODS], "GET");
            let with_token = api.request("gate", "GET", path, None, &[ORIGIN]).await;
            assert_eq!(with_token.status(), StatusCode::OK, "{path}");
            let without_token = api.request("", "GET", path, None, &[ORIGIN]).await;
            assert_eq!(without_token.status() == StatusCode::OK, public.contains(&path), "{path}");
            for response in [preflight, with_token, without_token] {
                assert_eq!(response.headers()[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*", "{path}");
                assert!(!response.headers().contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS));
            }
        }
    }

    #[tokio::test]
    async fn cors_is_off_for_all_other_paths() {
        let api = TestApi::new();
        for path in ["/v1/credentials/orders-db/secret", "/v1/status", "/v1/status-listsx", "/oauth/token"] {
            let preflight = api.request("", "OPTIONS", path, None, &PREFLIGHT).await;
            assert!(preflight.status().is_client_error(), "{path}");
            for response in [preflight, api.request("admin", "GET", path, None, &[ORIGIN]).await] {
                assert!(!response.headers().contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN), "{path}");
            }
        }
    }
}
