//! HTTP on the client port: health probes, and a JSON API for everything that the CLI can do.

mod cors;
mod downloads;
mod feed;
mod key_ring;
pub mod leaks;
mod monitoring;
mod oauth;
mod openapi;
mod operation;
mod operations;
pub mod problem;
mod remaining_access;
pub mod response;
pub mod scim;
mod sign_in;
pub mod signals;
mod status_list;
#[cfg(test)]
mod tests;
mod webhook_keys;

use std::sync::{Arc, LazyLock};

use axum::{
    Router,
    extract::{RawPathParams, Request, rejection::RawPathParamsRejection},
    http::{Method, StatusCode},
    middleware::{Next, from_fn},
    response::{IntoResponse as _, Response},
    routing::{MethodFilter, any, get},
};
use cluster::Cluster;
use futures::future::BoxFuture;
use node::{service::context::ServiceContext, transport::API_PREFIX};
use operation::{HttpOperation, RawRequest};
use problem::ProblemResponse;
#[cfg(test)]
use provider_registry as _;
use response::json_response;
const JWKS_PATH: &str = "/.well-known/jwks.json";
const WEBHOOK_KEYS_PATH: &str = "/.well-known/webhook-keys";
const FEED_SNAPSHOT_PATH: &str = "/v1/feed/snapshot";
const OPENAPI_PATH: &str = "/openapi.json";

/// The OpenAPI document. It is built on first use, so that a node starts faster.
static OPENAPI: LazyLock<serde_json::Value> =
    LazyLock::new(|| openapi::build_document(&operations::all_operations()));

pub fn routes(cluster: Cluster, context: &Arc<ServiceContext>) -> Router {
    monitoring::routes(cluster, Arc::clone(context)).merge(api_router(context))
}

/// Builds the router for the operations, the OpenAPI document and the public signing keys.
fn api_router(context: &Arc<ServiceContext>) -> Router {
    let operations = operations::all_operations();
    let key_set_context = Arc::clone(context);
    let get_key_set = move || {
        let context = Arc::clone(&key_set_context);
        async move {
            let key_set = context.keys.verification_keys(&context.consensus.local());
            json_response(StatusCode::OK, &key_set)
        }
    };
    let mut router = Router::new()
        .route(OPENAPI_PATH, get(async || json_response(StatusCode::OK, &*OPENAPI)))
        .route(JWKS_PATH, get(get_key_set).layer(cors::allow_any_origin(Method::GET)))
        .route(
            &format!("{API_PREFIX}{{*rest}}"),
            any(async || ProblemResponse::unknown_path().into_response()),
        )
        .merge(signals::routes(context))
        .merge(webhook_keys::routes(context))
        .merge(key_ring::routes(context))
        .merge(status_list::routes(context))
        .merge(leaks::routes(context))
        .merge(scim::routes(context))
        .merge(sign_in::routes(context))
        .merge(oauth::routes(context));
    let mut paths: Vec<&str> = operations.iter().map(|operation| operation.endpoint.path.as_str()).collect();
    paths.sort_unstable();
    paths.dedup();
    for path in paths {
        let at_path = || operations.iter().filter(|operation| operation.endpoint.path == path);
        let allowed =
            at_path().map(|operation| operation.endpoint.method.as_str()).collect::<Vec<_>>().join(", ");
        let method_not_allowed = move || {
            let allowed = allowed.clone();
            async move { ProblemResponse::method_not_allowed(&allowed).into_response() }
        };
        let methods = at_path().fold(any(method_not_allowed), |methods, operation| {
            methods.on(method_filter(&operation.endpoint.method), operation_handler(operation, context))
        });
        router = match cors::for_operations_at(path) {
            Some(cors) => router.route(path, methods.layer(cors)),
            None => router.route(path, methods),
        };
    }
    router.route_layer(from_fn(refuse_undecodable_path))
}

/// Rejects a path that is not UTF-8 with a problem document. The handlers' extractors would respond in plain text.
async fn refuse_undecodable_path(
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    if params.is_ok() { next.run(request).await } else { ProblemResponse::unknown_path().into_response() }
}

fn operation_handler(
    operation: &HttpOperation,
    context: &Arc<ServiceContext>,
) -> impl Fn(RawPathParams, Request) -> BoxFuture<'static, Response> + Clone + Send + Sync + use<> {
    let (run, context) = (Arc::clone(&operation.handler), Arc::clone(context));
    move |path, request| run(Arc::clone(&context), RawRequest::new(&path, request))
}

fn method_filter(method: &Method) -> MethodFilter {
    match *method {
        Method::GET => MethodFilter::GET,
        Method::DELETE => MethodFilter::DELETE,
        _ => MethodFilter::POST,
    }
}
