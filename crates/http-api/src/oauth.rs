//! OAuth 2.0 endpoints: token exchange for workloads (RFC 8693), client credentials for Shared Signals receivers
//! (RFC 6749, section 4.4), and discovery (RFC 8414, RFC 9728).

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    body::to_bytes,
    extract::{Request, State},
    http::{Extensions, HeaderMap, HeaderValue, StatusCode, header, request::Parts},
    response::Response,
    routing::{get, post},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use model::{access::token::Role, refusal::Code};
use node::{
    auth::{authenticator::ClientCertificate, scope::Scope},
    error::CallError,
    service::{
        context::ServiceContext,
        exchange::{person, workload, workload::ExchangedToken},
    },
};
use secrecy::ExposeSecret as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};
use tonic::metadata::MetadataMap;

use crate::{operation::json, problem::Problem, signals::issuer};

const PATH: &str = "/oauth/token";
const EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const CREDENTIALS: &str = "client_credentials";
const PROOFS: [&str; 2] =
    ["urn:ietf:params:oauth:token-type:jwt", "urn:ietf:params:oauth:token-type:id_token"];
const ISSUED: &str = "urn:ietf:params:oauth:token-type:access_token";
/// The scopes that Shared Signals receivers request.
const SCOPES: &str = "ssf.manage ssf.read";
const REQUEST_BYTES: usize = 64 << 10;
/// Limits how many forms are read concurrently. Further requests are rejected without reading their body.
static READING: Semaphore = Semaphore::const_new(1_024);
const READ_WITHIN: Duration = Duration::from_secs(5);
/// The maximum lifetime of an access token for a Shared Signals receiver.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(3_600);

#[derive(Deserialize)]
struct Form {
    grant_type: String,
    subject_token: Option<String>,
    subject_token_type: Option<String>,
    /// All `audience` values: the identities to choose from, if the proof matches several.
    #[serde(skip)]
    audiences: Vec<String>,
    client_id: Option<String>,
    client_secret: Option<String>,
    scope: Option<String>,
}

impl Form {
    /// Only `audience` may be repeated (RFC 8693, section 2.1).
    fn parse(body: &[u8]) -> Result<Self, serde_urlencoded::de::Error> {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_bytes(body)?;
        let audience_pairs =
            pairs.into_iter().filter(|(name, value)| name == "audience" && !value.is_empty());
        let audiences = audience_pairs.map(|(_, value)| value).collect();
        Ok(Self { audiences, ..serde_urlencoded::from_bytes(body)? })
    }
}

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(PATH, post(token))
        .route("/.well-known/oauth-authorization-server", get(describe_server))
        .route("/.well-known/oauth-protected-resource", get(describe_resource))
        .with_state(Arc::clone(context))
}

async fn describe_server(
    State(context): State<Arc<ServiceContext>>,
    request: Request,
) -> Result<Response, Problem> {
    let issuer = issuer(&context, &request.into_parts().0)?;
    // A token exchange needs no client: its proof is the subject token.
    let mut methods = vec!["client_secret_basic", "client_secret_post", "none"];
    methods.extend(context.tls.asks_for_certificates().then_some("tls_client_auth"));
    let metadata = json!({
        "issuer": issuer,
        "token_endpoint": format!("{issuer}{PATH}"),
        "token_endpoint_auth_methods_supported": methods,
        "grant_types_supported": [CREDENTIALS, EXCHANGE],
        // RFC 8414 requires this member and forbids empty lists, though there is no authorization endpoint.
        "response_types_supported": ["none"],
        "scopes_supported": scopes(),
    });
    Ok(json(StatusCode::OK, &metadata))
}

async fn describe_resource(
    State(context): State<Arc<ServiceContext>>,
    request: Request,
) -> Result<Response, Problem> {
    let issuer = issuer(&context, &request.into_parts().0)?;
    let metadata = json!({
        "resource": issuer,
        "authorization_servers": [issuer],
        "bearer_methods_supported": ["header"],
        "scopes_supported": scopes(),
    });
    Ok(json(StatusCode::OK, &metadata))
}

fn scopes() -> Vec<&'static str> {
    SCOPES.split(' ').collect()
}

async fn token(State(context): State<Arc<ServiceContext>>, request: Request) -> Response {
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let Ok(permit) = READING.try_acquire() else {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", "try again shortly");
    };
    let body = match timeout(READ_WITHIN, to_bytes(body, REQUEST_BYTES)).await {
        Ok(Ok(body)) => body,
        Ok(Err(_)) => return invalid("the request body is too large or incomplete"),
        Err(_) => return invalid("the request did not arrive in time"),
    };
    drop(permit);
    let form = match Form::parse(&body) {
        Ok(form) => form,
        Err(error) => return invalid(&error.to_string()),
    };
    match form.grant_type.as_str() {
        EXCHANGE => exchange(&context, &extensions, &form).await,
        CREDENTIALS if form.client_secret.is_none() && !headers.contains_key(header::AUTHORIZATION) => {
            for_certificate(&context, &extensions, &form).await
        }
        CREDENTIALS => for_credentials(&context, &headers, form).await,
        _ => {
            let description = format!("`grant_type` must be {CREDENTIALS} or {EXCHANGE}");
            problem(StatusCode::BAD_REQUEST, "unsupported_grant_type", &description)
        }
    }
}

async fn exchange(context: &ServiceContext, connection: &Extensions, form: &Form) -> Response {
    let Some(proof) = form.subject_token.as_deref().map(str::trim) else {
        return invalid("`subject_token` is missing");
    };
    if !form.subject_token_type.as_deref().is_some_and(|it| PROOFS.contains(&it)) {
        return invalid(&format!("`subject_token_type` must be {}", PROOFS.join(" or ")));
    }
    if let Some(signed_in) = person::sign_in(context, proof).await {
        return answer(signed_in);
    }
    answer(workload::exchange(context, proof, &form.audiences, connection.get()).await)
}

/// Authenticates a workload by its client certificate instead of a secret (RFC 8705, section 2).
async fn for_certificate(context: &ServiceContext, connection: &Extensions, form: &Form) -> Response {
    let Some(ClientCertificate(chain)) = connection.get() else {
        let description = "the request has neither a `client_secret` nor a client certificate";
        return problem(StatusCode::UNAUTHORIZED, "invalid_client", description);
    };
    answer(workload::exchange_certificate(context, chain, form.client_id.as_deref(), connection.get()).await)
}

fn answer(exchanged: Result<ExchangedToken, CallError>) -> Response {
    match exchanged {
        Ok(ExchangedToken { token, lifetime }) => issued(json!({
            "access_token": token.expose_secret(),
            "issued_token_type": ISSUED,
            "token_type": "Bearer",
            "expires_in": lifetime.as_secs(),
        })),
        Err(CallError::Refused(refusal)) if refusal.code == Code::ClusterCannot => {
            problem(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", &refusal.message)
        }
        Err(CallError::Refused(refusal) | CallError::RefusedByModel(refusal)) => invalid(&refusal.message),
        Err(error) => {
            tracing::warn!(%error, "failed to exchange a token");
            problem(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", "try again shortly")
        }
    }
}

/// Handles the client credentials grant. Returns a token limited to the requested scopes or, if there are none, the
/// consumer's own token. Revoking the consumer's token also revokes the scoped one.
async fn for_credentials(context: &ServiceContext, headers: &HeaderMap, form: Form) -> Response {
    let refused = || {
        let description =
            "`client_id` must be the name of a consumer's token, and `client_secret` the token itself";
        let mut response = problem(StatusCode::UNAUTHORIZED, "invalid_client", description);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic"));
        response
    };
    let credentials = basic(headers).or_else(|| Some((form.client_id?, form.client_secret?)));
    let Some((name, secret)) = credentials else { return refused() };
    let Ok(bearer) = format!("Bearer {secret}").parse() else { return refused() };
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", bearer);
    let Ok(caller) = context.authenticator.authenticate(&metadata).await else { return refused() };
    if caller.token.as_str() != name || caller.role != Role::Consumer || caller.scope.is_some() {
        return refused();
    }
    let now = context.consensus.now();
    let remaining = caller.expires.map_or(ASKED_AGAIN_AFTER, |end| Duration::from_millis(end.since(now).0));
    let ttl = remaining.min(ASKED_AGAIN_AFTER);
    let scopes = Scope::among(form.scope.as_deref().unwrap_or_default());
    let (token, scope) = match scopes.iter().max() {
        None => (secret.into(), SCOPES.to_owned()),
        Some(widest) => match context.authenticator.scoped_token(&caller, *widest, ttl) {
            Ok(token) => (token.to_text(), scopes.iter().map(|it| it.as_str()).collect::<Vec<_>>().join(" ")),
            Err(error) => return answer(Err(error)),
        },
    };
    issued(json!({
        "access_token": token.expose_secret(),
        "token_type": "Bearer",
        "expires_in": ttl.as_secs(),
        "scope": scope,
    }))
}

/// Parses the client id and secret from a Basic authorization header. Both are form-encoded.
fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let text = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = text.split_once(' ')?;
    let decoded =
        BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (name, secret) = decoded.split_once(':')?;
    let decode = |part: &str| {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_str(&format!("it={part}")).ok()?;
        Some(pairs.into_iter().next()?.1)
    };
    Some((decode(name)?, decode(secret)?))
}

fn issued(body: Value) -> Response {
    json(StatusCode::OK, &body)
}

fn invalid(description: &str) -> Response {
    problem(StatusCode::BAD_REQUEST, "invalid_request", description)
}

/// Builds an error response as RFC 6749 defines it.
fn problem(status: StatusCode, code: &str, description: &str) -> Response {
    let mut response = json(status, &json!({ "error": code, "error_description": description }));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}
