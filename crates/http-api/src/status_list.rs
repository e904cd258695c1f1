//! Token Status Lists over HTTP.

use std::{io::Write as _, sync::Arc};

use axum::{
    Router,
    extract::{Path, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use flate2::{Compression, write::GzEncoder};
use node::{
    auth::permission::Action,
    service::{context::ServiceContext, feed::status_list},
};
use serde_json::json;

use crate::{problem::ProblemResponse, response::json_response, signals::AuthorizedRequest};

pub(super) const STATUS_LISTS_PATH: &str = "/v1/status-lists";
pub(super) const MEDIA_TYPE: &str = "application/statuslist+jwt";

type ContextState = State<Arc<ServiceContext>>;

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(STATUS_LISTS_PATH, get(list_status_lists))
        .route(&format!("{STATUS_LISTS_PATH}/{{credential}}"), get(get_status_list))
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
    let mut response = if header_lists_value(&headers, &header::IF_NONE_MATCH, &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let token = request.or_problem(list.sign(&context.keys, &request.call.local_state()))?;
        let content_type = [(header::CONTENT_TYPE, MEDIA_TYPE)];
        match gzip(&token).filter(|_| header_lists_value(&headers, &header::ACCEPT_ENCODING, "gzip")) {
            Some(body) => {
                let encoding = [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))];
                (content_type, encoding, body).into_response()
            }
            None => (content_type, token).into_response(),
        }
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

/// Whether a header lists a value, ignoring a weak ETag prefix and parameters such as a quality weight.
fn header_lists_value(headers: &HeaderMap, name: &header::HeaderName, expected: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| {
        let value = value.trim().trim_start_matches("W/");
        value.split(';').next().is_some_and(|value| value.trim() == expected)
    })
}

fn gzip(token: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(token.as_bytes()).ok()?;
    encoder.finish().ok()
}
