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

use crate::{operation::json, problem::Problem, signals::AuthorizedRequest};

pub(super) const LISTS: &str = "/v1/status-lists";
pub(super) const MEDIA_TYPE: &str = "application/statuslist+jwt";

type Context = State<Arc<ServiceContext>>;

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(LISTS, get(lists))
        .route(&format!("{LISTS}/{{credential}}"), get(read))
        .with_state(Arc::clone(context))
}

async fn lists(State(context): Context, request: Request) -> Result<Response, Problem> {
    let request = AuthorizedRequest::new(&context, request, Action::ReadStatusList).await?;
    let names = request.checked(status_list::names(&request.call).await)?;
    let uris: Vec<String> = names.iter().map(|name| format!("{}{LISTS}/{name}", request.issuer)).collect();
    Ok(json(StatusCode::OK, &json!({ "status_lists": uris })))
}

async fn read(
    State(context): Context,
    Path(credential): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let headers = request.headers().clone();
    let request = AuthorizedRequest::new(&context, request, Action::ReadStatusList).await?;
    if request.query.split('&').any(|part| part.starts_with("time=")) {
        return Err(no_history());
    }
    let uri = format!("{}{LISTS}/{credential}", request.issuer);
    let list = request.checked(status_list::read(&request.call, &credential, uri).await)?;
    let tag = format!("\"{}\"", list.tag);
    let mut response = if has(&headers, &header::IF_NONE_MATCH, &tag) {
        StatusCode::NOT_MODIFIED.into_response()
    } else {
        let token = request.checked(list.sign(&context.keys, &request.call.local_state()))?;
        let content_type = [(header::CONTENT_TYPE, MEDIA_TYPE)];
        match compressed(&token).filter(|_| has(&headers, &header::ACCEPT_ENCODING, "gzip")) {
            Some(body) => {
                let encoding = [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))];
                (content_type, encoding, body).into_response()
            }
            None => (content_type, token).into_response(),
        }
    };
    let caching = format!("private, max-age={}", status_list::TTL);
    let cache_headers =
        [(header::ETAG, tag), (header::CACHE_CONTROL, caching), (header::VARY, "accept-encoding".into())];
    for (name, value) in cache_headers {
        response.headers_mut().extend(HeaderValue::try_from(value).ok().map(|value| (name, value)));
    }
    Ok(response)
}

pub(super) fn no_history() -> Problem {
    let (detail, remedy) = ("historical status lists are not supported", "leave `time` out");
    Problem::new(StatusCode::NOT_IMPLEMENTED, "no_history", detail, remedy)
}

/// Whether a header lists a value, ignoring a weak ETag prefix and parameters such as a quality weight.
fn has(headers: &HeaderMap, name: &header::HeaderName, expected: &str) -> bool {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|value| {
        let value = value.trim().trim_start_matches("W/");
        value.split(';').next().is_some_and(|value| value.trim() == expected)
    })
}

fn compressed(token: &str) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(token.as_bytes()).ok()?;
    encoder.finish().ok()
}
