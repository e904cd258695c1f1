//! CORS: pages of any origin may read key sets and status lists, and follow the feed. Such a page must send its own
//! token, because a browser adds neither cookies nor a client certificate to a request that the origin `*` allows.

use std::time::Duration;

use axum::http::{HeaderName, Method, header};
use tower_http::cors::{Any, CorsLayer};

use crate::{FEED_SNAPSHOT_PATH, feed};

/// The longest time for which Chromium caches a preflight.
const PREFLIGHT_TTL: Duration = Duration::from_secs(7200);

/// Lets any origin call a route with `method`.
pub(super) fn allow_any_origin(method: Method) -> CorsLayer {
    CorsLayer::new()
        .allow_origin(Any)
        .allow_methods(method)
        .allow_headers([
            header::AUTHORIZATION,
            header::CACHE_CONTROL,
            header::CONTENT_TYPE,
            header::IF_NONE_MATCH,
            HeaderName::from_static("last-event-id"),
            HeaderName::from_static("revolve-instance"),
            HeaderName::from_static(api::KEY_RINGS),
        ])
        .expose_headers([header::ETAG, header::RETRY_AFTER, header::WWW_AUTHENTICATE])
        .max_age(PREFLIGHT_TTL)
        // The headers are the same for every origin.
        .vary([])
}

/// The layer for the API operations at `path`, if other origins may call them.
pub(super) fn for_operations_at(path: &str) -> Option<CorsLayer> {
    match path {
        feed::FEED_PATH | FEED_SNAPSHOT_PATH => Some(allow_any_origin(Method::GET)),
        feed::ACKNOWLEDGEMENTS_PATH | feed::LEAVE_PATH => Some(allow_any_origin(Method::POST)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;
    use crate::{JWKS_PATH, status_list::STATUS_LISTS_PATH, tests::TestApi};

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
            assert_eq!(preflight.status(), StatusCode::OK, "{path}");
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
    async fn other_origins_may_acknowledge_and_leave() {
        for path in [feed::ACKNOWLEDGEMENTS_PATH, feed::LEAVE_PATH] {
            let preflight = TestApi::new().request("", "OPTIONS", path, None, &PREFLIGHT).await;
            assert_eq!(preflight.headers()[header::ACCESS_CONTROL_ALLOW_METHODS], "POST", "{path}");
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
