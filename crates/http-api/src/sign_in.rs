//! The endpoints that `revolve login` uses before it has a token: the list of sign-in providers, and the device flow
//! (RFC 8628) for providers with a client secret. The nodes add the client secret and never pass on the provider's
//! tokens. They store no state, so any node can serve any poll.

use std::{sync::Arc, time::Duration};

use api::document::sign_in::scope_for;
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{Path, State, rejection::PathRejection},
    http::StatusCode,
    response::Response,
    routing::{get, post},
};
use model::resource::sign_in::{Flow, SignIn};
use node::{
    error::CallError,
    service::{
        context::ServiceContext,
        exchange::{person, person::provider},
    },
};
use secrecy::ExposeSecret as _;
use serde::Deserialize;
use serde_json::{Value, json};
use workers::openid::ProviderError;

use crate::operation::json;

const FORM_BYTES: usize = 8 << 10;
const READ_WITHIN: Duration = Duration::from_secs(5);

type Context = State<Arc<ServiceContext>>;
type Name = Result<Path<String>, PathRejection>;

#[derive(Deserialize)]
struct Poll {
    device_code: String,
}

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route("/oauth/sign-ins", get(list))
        .route("/oauth/sign-ins/{name}/device", post(begin))
        .route("/oauth/sign-ins/{name}/token", post(poll))
        .with_state(Arc::clone(context))
}

async fn list(State(context): Context) -> Response {
    let state = context.consensus.local();
    let providers = state.sign_ins().values().filter(|row| row.offers(Flow::Device)).map(|row| {
        let SignIn { name, issuer, client_id, scope, client_secret, .. } = row;
        json!({
            "name": name.as_str(), "issuer": issuer, "clientId": client_id, "scope": scope,
            "hasClientSecret": client_secret.is_some(),
        })
    });
    json(StatusCode::OK, &providers.collect::<Vec<_>>())
}

async fn begin(State(context): Context, name: Name) -> Response {
    let result = async {
        let row = find(&context, &name)?;
        let (provider, _permit) = provider::connect(&context, &row).await?;
        let scope = scope_for(&row.scope, &provider.metadata.scopes_supported);
        Ok(json!(provider.begin_device_flow(scope).await?))
    };
    answer(result.await)
}

async fn poll(State(context): Context, name: Name, body: Body) -> Response {
    let result = async {
        let row = find(&context, &name)?;
        let body = tokio::time::timeout(READ_WITHIN, to_bytes(body, FORM_BYTES)).await;
        let form = body.ok().and_then(|body| serde_urlencoded::from_bytes(&body.ok()?).ok());
        let Poll { device_code } = form.ok_or_else(|| {
            ProviderError::Unfit("the body must be a short form with `device_code`".to_owned())
        })?;
        let (provider, _permit) = provider::connect(&context, &row).await?;
        let proof = provider.poll(&device_code).await?;
        let issued =
            person::sign_in_at(&context, &row, proof.expose_secret()).await.map_err(not_signed_in)?;
        Ok(json!({
            "access_token": issued.token.expose_secret(), "token_type": "Bearer", "expires_in": issued.lifetime.as_secs(),
        }))
    };
    answer(result.await)
}

fn find(context: &ServiceContext, name: &Name) -> Result<SignIn, ProviderError> {
    let state = context.consensus.local();
    let row = name
        .as_ref()
        .ok()
        .and_then(|Path(name)| name.parse().ok())
        .and_then(|name| state.sign_ins().get(&name));
    let row = row.filter(|row| row.offers(Flow::Device) && row.client_secret.is_some());
    row.cloned().ok_or_else(|| {
        ProviderError::Unfit(
            "there is no sign-in of that name with a client secret and the device flow".to_owned(),
        )
    })
}

/// Converts a sign-in failure to a final error. The device code is already used, so polling again would not help.
fn not_signed_in(error: CallError) -> ProviderError {
    let is_final = matches!(error, CallError::Refused(_));
    ProviderError::Unfit(if is_final { error.to_string() } else { format!("{error}: sign in again") })
}

fn answer(result: Result<Value, ProviderError>) -> Response {
    let (status, code, description) = match result {
        Ok(body) => return json(StatusCode::OK, &body),
        Err(ProviderError::Refused { code, description }) => (StatusCode::BAD_REQUEST, code, description),
        Err(ProviderError::Unfit(description)) => {
            (StatusCode::BAD_REQUEST, "invalid_request".to_owned(), description)
        }
        Err(ProviderError::Unavailable(description)) => {
            (StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable".to_owned(), description)
        }
    };
    json(status, &json!({ "error": code, "error_description": description }))
}
