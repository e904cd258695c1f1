//! The public keys of a credential, for verifiers that poll a JSON Web Key Set.

use std::sync::Arc;

use axum::{
    Router,
    extract::{Path, State},
    http::{Method, header},
    response::{IntoResponse as _, Response},
    routing::get,
};
use node::service::{context::ServiceContext, key_ring::read_public_key_set};

use crate::{cors, problem::ProblemResponse};

pub(super) const KEY_RING_PATH: &str = "/v1/jwks/{credential}";

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(KEY_RING_PATH, get(get_public_keys))
        .route_layer(cors::allow_any_origin(Method::GET))
        .with_state(Arc::clone(context))
}

async fn get_public_keys(
    State(context): State<Arc<ServiceContext>>,
    Path(credential): Path<String>,
) -> Result<Response, ProblemResponse> {
    let keys = read_public_key_set(&context, &credential).await.map_err(|error| error.to_status(""))?;
    let cache_control = match keys.max_age.as_secs() {
        0 => "no-store".to_owned(),
        seconds => format!("public, max-age={seconds}, must-revalidate"),
    };
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, &cache_control)];
    Ok((headers, keys.json).into_response())
}
