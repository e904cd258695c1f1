//! Token Status Lists over HTTP.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use node::{
    auth::permission::Action,
    service::{context::ServiceContext, feed::status_list},
};
use serde_json::json;
use tower_http::compression::CompressionLayer;

use crate::{cors, problem::ProblemResponse, response::json_response, signals::AuthorizedRequest};

pub(super) const STATUS_LISTS_PATH: &str = "/v1/status-lists";
pub(super) const MEDIA_TYPE: &str = "application/statuslist+jwt";

type ContextState = State<Arc<ServiceContext>>;

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(STATUS_LISTS_PATH, get(list_status_lists))
        .route(&format!("{STATUS_LISTS_PATH}/{{credential}}"), get(get_status_list))
        .route_layer(CompressionLayer::new())
        .route_layer(cors::allow_any_origin(Method::GET))
        .with_state(Arc::clone(context))
}

async fn list_status_lists(
    State(context): ContextState,
    request: Request,
) -> Result<Response, ProblemResponse> {
    let request = AuthorizedRequest::new(&context, request, Action::ReadStatusList).await?;
    let names = request.or_problem(status_list::readable_credentials(&request.call).await)?;
    let uris: Vec<String> =
        names.iter().map(|name| format!("{}{STATUS_LISTS_PATH}/{name}", request.issuer)).collect();
    Ok(json_response(StatusCode::OK, &json!({ "status_lists": uris })))
}

async fn get_status_list(
    State(context): ContextState,
    Path(credential): Path<String>,
    request: Request,
) -> Result<Response, ProblemResponse> {
    let headers = request.headers().clone();
    let request = AuthorizedRequest::new(&context, request, Action::ReadStatusList).await?;
    if request.query.split('&').any(|part| part.starts_with("time=")) {
        return Err(no_history());
    }
    let uri = format!("{}{STATUS_LISTS_PATH}/{credential}", request.issuer);
    let list = request.or_problem(status_list::build_status_list(&request.call, &credential, uri).await)?;
    let tag = format!("\"{}\"", list.tag);
    let mut response = if client_has_version(&headers, &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let token = request.or_problem(list.sign(&context.keys, &request.call.local_state()))?;
        ([(header::CONTENT_TYPE, MEDIA_TYPE)], token).into_response()
    };
    let caching = format!("private, max-age={}", status_list::CACHE_TTL_SECS);
    let cache_headers =
        [(header::ETAG, tag), (header::CACHE_CONTROL, caching), (header::VARY, "accept-encoding".into())];
    for (name, value) in cache_headers {
        response.headers_mut().extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
    }
    Ok(response)
}

pub(super) fn no_history() -> ProblemResponse {
    let (detail, remedy) = ("historical status lists are not supported", "leave `time` out");
    ProblemResponse::new(StatusCode::NOT_IMPLEMENTED, "no_history", detail, remedy)
}

/// Whether `If-None-Match` lists this entity tag, as a strong or a weak one.
fn client_has_version(headers: &HeaderMap, tag: &str) -> bool {
    let values = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| value.trim().trim_start_matches("W/") == tag)
}
