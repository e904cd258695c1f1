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
    auth::{authenticator::ClientCertificate, scope::TokenScope},
    error::CallError,
    features::people::openid,
    service::{
        context::ServiceContext,
        exchange::workload::{self, ExchangedToken, RequestedAccess},
    },
};
use secrecy::ExposeSecret as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::timeout};
use tonic::metadata::MetadataMap;

use crate::{problem::ProblemResponse, response::json_response, signals::issuer_url};

const TOKEN_PATH: &str = "/oauth/token";
const TOKEN_EXCHANGE_GRANT: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const CLIENT_CREDENTIALS_GRANT: &str = "client_credentials";
const SUBJECT_TOKEN_TYPES: [&str; 2] =
    ["urn:ietf:params:oauth:token-type:jwt", "urn:ietf:params:oauth:token-type:id_token"];
const ISSUED_TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:access_token";
/// The scopes that Shared Signals receivers request.
const RECEIVER_SCOPES: &str = "ssf.manage ssf.read";
/// The scope with which a workload asks for its `apiAccess`.
const API_SCOPE: &str = "revolve.manage";
/// The scope with which a workload asks to act as a consumer. `:NAME` may follow it.
const CONSUMER_SCOPE: &str = "revolve.consumer";
const MAX_FORM_BYTES: usize = 64 << 10;
/// Limits how many forms are read concurrently. Further requests are rejected without reading their body.
static FORM_READ_PERMITS: Semaphore = Semaphore::const_new(1_024);
const FORM_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum lifetime of an access token for a Shared Signals receiver.
const MAX_ACCESS_TOKEN_TTL: Duration = Duration::from_secs(3_600);

#[derive(Deserialize)]
struct TokenRequestForm {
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

impl TokenRequestForm {
    /// Only `audience` may be repeated (RFC 8693, section 2.1).
    fn parse(body: &[u8]) -> Result<Self, serde_urlencoded::de::Error> {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_bytes(body)?;
        let audience_pairs =
            pairs.into_iter().filter(|(name, value)| name == "audience" && !value.is_empty());
        let audiences = audience_pairs.map(|(_, value)| value).collect();
        Ok(Self { audiences, ..serde_urlencoded::from_bytes(body)? })
    }

    /// Returns `None` if the scopes ask for more than one role. Unknown scopes are ignored.
    fn requested_access(&self) -> Option<RequestedAccess<'_>> {
        let scopes = self.scope.as_deref().unwrap_or_default().split(' ');
        let mut requested = scopes.filter_map(|scope| match scope.split_once(':').unwrap_or((scope, "")) {
            (API_SCOPE, "") => Some(RequestedAccess::Manage),
            (CONSUMER_SCOPE, name) => Some(RequestedAccess::Consumer(name)),
            _ => None,
        });
        let first = requested.next().unwrap_or(RequestedAccess::Leases);
        requested.next().is_none().then_some(first)
    }
}

pub(super) fn routes(context: &Arc<ServiceContext>) -> Router {
    Router::new()
        .route(TOKEN_PATH, post(handle_token_request))
        .route("/.well-known/oauth-authorization-server", get(describe_server))
        .route("/.well-known/oauth-protected-resource", get(describe_resource))
        .with_state(Arc::clone(context))
}

async fn describe_server(
    State(context): State<Arc<ServiceContext>>,
    request: Request,
) -> Result<Response, ProblemResponse> {
    let issuer = issuer_url(&context, &request.into_parts().0)?;
    // A token exchange needs no client: its proof is the subject token.
    let mut methods = vec!["client_secret_basic", "client_secret_post", "none"];
    methods.extend(context.tls.is_mutual_tls().then_some("tls_client_auth"));
    let metadata = json!({
        "issuer": issuer,
        "token_endpoint": format!("{issuer}{TOKEN_PATH}"),
        "token_endpoint_auth_methods_supported": methods,
        "grant_types_supported": [CLIENT_CREDENTIALS_GRANT, TOKEN_EXCHANGE_GRANT],
        // RFC 8414 requires this member and forbids empty lists, though there is no authorization endpoint.
        "response_types_supported": ["none"],
        "scopes_supported": supported_scopes(),
    });
    Ok(json_response(StatusCode::OK, &metadata))
}

async fn describe_resource(
    State(context): State<Arc<ServiceContext>>,
    request: Request,
) -> Result<Response, ProblemResponse> {
    let issuer = issuer_url(&context, &request.into_parts().0)?;
    let metadata = json!({
        "resource": issuer,
        "authorization_servers": [issuer],
        "bearer_methods_supported": ["header"],
        "scopes_supported": supported_scopes(),
    });
    Ok(json_response(StatusCode::OK, &metadata))
}

fn supported_scopes() -> Vec<&'static str> {
    RECEIVER_SCOPES.split(' ').collect()
}

async fn handle_token_request(State(context): State<Arc<ServiceContext>>, request: Request) -> Response {
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let Ok(permit) = FORM_READ_PERMITS.try_acquire() else {
        return oauth_error(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", "try again shortly");
    };
    let body = match timeout(FORM_READ_TIMEOUT, to_bytes(body, MAX_FORM_BYTES)).await {
        Ok(Ok(body)) => body,
        Ok(Err(_)) => return invalid_request("the request body is too large or incomplete"),
        Err(_) => return invalid_request("the request did not arrive in time"),
    };
    drop(permit);
    let form = match TokenRequestForm::parse(&body) {
        Ok(form) => form,
        Err(error) => return invalid_request(&error.to_string()),
    };
    match form.grant_type.as_str() {
        TOKEN_EXCHANGE_GRANT => exchange_subject_token(&context, &extensions, &form).await,
        CLIENT_CREDENTIALS_GRANT
            if form.client_secret.is_none() && !headers.contains_key(header::AUTHORIZATION) =>
        {
            grant_for_certificate(&context, &extensions, &form).await
        }
        CLIENT_CREDENTIALS_GRANT => grant_for_client_secret(&context, &headers, form).await,
        _ => {
            let description =
                format!("`grant_type` must be {CLIENT_CREDENTIALS_GRANT} or {TOKEN_EXCHANGE_GRANT}");
            oauth_error(StatusCode::BAD_REQUEST, "unsupported_grant_type", &description)
        }
    }
}

async fn exchange_subject_token(
    context: &ServiceContext,
    connection: &Extensions,
    form: &TokenRequestForm,
) -> Response {
    let Some(proof) = form.subject_token.as_deref().map(str::trim) else {
        return invalid_request("`subject_token` is missing");
    };
    if !form.subject_token_type.as_deref().is_some_and(|token_type| SUBJECT_TOKEN_TYPES.contains(&token_type))
    {
        return invalid_request(&format!(
            "`subject_token_type` must be {}",
            SUBJECT_TOKEN_TYPES.join(" or ")
        ));
    }
    // The proof is a person's ID token if a sign-in matches its issuer and audience, and otherwise a workload's JWT.
    if let Some(signed_in) = openid::sign_in(context, proof).await {
        return exchange_response(signed_in);
    }
    let Some(access) = form.requested_access() else { return conflicting_scopes() };
    exchange_response(workload::exchange_jwt(context, proof, &form.audiences, access, connection.get()).await)
}

/// Authenticates a workload by its client certificate instead of a secret (RFC 8705, section 2).
async fn grant_for_certificate(
    context: &ServiceContext,
    connection: &Extensions,
    form: &TokenRequestForm,
) -> Response {
    let Some(ClientCertificate(chain)) = connection.get() else {
        let description = "the request has neither a `client_secret` nor a client certificate";
        return oauth_error(StatusCode::UNAUTHORIZED, "invalid_client", description);
    };
    let Some(access) = form.requested_access() else { return conflicting_scopes() };
    exchange_response(
        workload::exchange_certificate(context, chain, form.client_id.as_deref(), access, connection.get())
            .await,
    )
}

fn exchange_response(exchanged: Result<ExchangedToken, CallError>) -> Response {
    match exchanged {
        Ok(ExchangedToken { token, lifetime }) => token_response(json!({
            "access_token": token.expose_secret(),
            "issued_token_type": ISSUED_TOKEN_TYPE,
            "token_type": "Bearer",
            "expires_in": lifetime.as_secs(),
        })),
        Err(CallError::Refused(refusal)) if refusal.code == Code::ClusterCannot => {
            oauth_error(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", &refusal.message)
        }
        Err(CallError::Refused(refusal) | CallError::RefusedByModel(refusal)) => {
            invalid_request(&refusal.message)
        }
        Err(error) => {
            tracing::warn!(%error, "failed to exchange a token");
            oauth_error(StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", "try again shortly")
        }
    }
}

/// Handles the client credentials grant. Returns a token limited to the requested scopes or, if there are none, the
/// consumer's own token. Revoking the consumer's token also revokes the scoped one.
async fn grant_for_client_secret(
    context: &ServiceContext,
    headers: &HeaderMap,
    form: TokenRequestForm,
) -> Response {
    let invalid_client = || {
        let description =
            "`client_id` must be the name of a consumer's token, and `client_secret` the token itself";
        let mut response = oauth_error(StatusCode::UNAUTHORIZED, "invalid_client", description);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic"));
        response
    };
    let credentials = parse_basic_auth(headers).or_else(|| Some((form.client_id?, form.client_secret?)));
    let Some((name, secret)) = credentials else { return invalid_client() };
    let Ok(bearer) = format!("Bearer {secret}").parse() else { return invalid_client() };
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", bearer);
    let caller = match context.authenticator.authenticate(&metadata).await.map_err(|failure| failure.error) {
        Ok(caller) => caller,
        Err(CallError::Refused(_)) => return invalid_client(),
        // The secret could not be checked, and a client does not retry after `invalid_client`.
        Err(error) => return exchange_response(Err(error)),
    };
    if caller.token.as_str() != name || caller.role != Role::Consumer || caller.scope.is_some() {
        return invalid_client();
    }
    let now = context.consensus.now();
    let remaining =
        caller.expires.map_or(MAX_ACCESS_TOKEN_TTL, |expiry| Duration::from_millis(expiry.since(now).0));
    let ttl = remaining.min(MAX_ACCESS_TOKEN_TTL);
    let scopes = TokenScope::parse_list(form.scope.as_deref().unwrap_or_default());
    let (token, scope) = match scopes.iter().max() {
        None => (secret.into(), RECEIVER_SCOPES.to_owned()),
        Some(widest) => match context.authenticator.issue_scoped_token(&caller, *widest, ttl) {
            Ok(token) => {
                (token.to_text(), scopes.iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(" "))
            }
            Err(error) => return exchange_response(Err(error)),
        },
    };
    token_response(json!({
        "access_token": token.expose_secret(),
        "token_type": "Bearer",
        "expires_in": ttl.as_secs(),
        "scope": scope,
    }))
}

/// Parses the client id and secret from a Basic authorization header. Both are form-encoded.
fn parse_basic_auth(headers: &HeaderMap) -> Option<(String, String)> {
    let text = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = text.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, secret) = decoded.split_once(':')?;
    // The decoder only accepts whole forms, so make the part the value of a dummy field.
    let decode = |part: &str| {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_str(&format!("it={part}")).ok()?;
        Some(pairs.into_iter().next()?.1)
    };
    Some((decode(name)?, decode(secret)?))
}

fn token_response(body: Value) -> Response {
    json_response(StatusCode::OK, &body)
}

fn conflicting_scopes() -> Response {
    let description = format!("`scope` may contain either {API_SCOPE} or one {CONSUMER_SCOPE}");
    oauth_error(StatusCode::BAD_REQUEST, "invalid_scope", &description)
}

fn invalid_request(description: &str) -> Response {
    oauth_error(StatusCode::BAD_REQUEST, "invalid_request", description)
}

/// Builds an error response as RFC 6749 defines it.
fn oauth_error(status: StatusCode, code: &str, description: &str) -> Response {
    let mut response = json_response(status, &json!({ "error": code, "error_description": description }));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}
