//! JSON responses.

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use serde::Serialize;
use serde_json::Value;

pub fn json_response(status: StatusCode, document: &impl Serialize) -> Response {
    match serde_json::to_vec(document) {
        Ok(text) => {
            let headers = [
                (header::CONTENT_TYPE, HeaderValue::from_static("application/json")),
                (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
            ];
            (status, headers, text).into_response()
        }
        Err(error) => serialization_failure(&error),
    }
}

/// Responds with a JSON document, or with 204 if it serializes to null.
pub(super) fn document_response(document: &impl Serialize) -> Response {
    match serde_json::to_value(document) {
        Ok(Value::Null) => StatusCode::NO_CONTENT.into_response(),
        Ok(document) => json_response(StatusCode::OK, &document),
        Err(error) => serialization_failure(&error),
    }
}

fn serialization_failure(error: &serde_json::Error) -> Response {
    tracing::error!(%error, "failed to serialize a response");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}
