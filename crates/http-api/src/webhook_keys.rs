//! The public keys of webhooks that are signed with Ed25519.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Path, State},
    http::{Method, StatusCode},
    response::Response,
    routing::get,
};
use node::{error::CallError, service::context::ServiceContext};

use crate::{WEBHOOK_KEYS_PATH, cors, problem::ProblemResponse, response::json_response};

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(&format!("{WEBHOOK_KEYS_PATH}/{{consumer}}"), get(get_webhook_keys))
        .route_layer(cors::allow_any_origin(Method::GET))
        .with_state(Arc::clone(context))
}

/// Needs no token, so it returns keys for any name. Otherwise it would reveal which consumers exist.
async fn get_webhook_keys(
    State(context): State<Arc<ServiceContext>>,
    Path(consumer): Path<String>,
) -> Result<Response, ProblemResponse> {
    let consumer = consumer.parse().map_err(|_| ProblemResponse::unknown_path())?;
    let keys = context.keys.webhook_verification_keys(&context.consensus.local(), &consumer);
    Ok(json_response(StatusCode::OK, &keys.map_err(|error| CallError::from(error).to_status(""))?))
}
