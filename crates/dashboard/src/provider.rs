//! Browser sign-in through an OpenID Connect provider (authorization code flow with PKCE).

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Path, Request, State as Context},
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use http_api::signals::issuer;
use model::resource::sign_in::{Flow, SignIn};
use node::service::exchange::{person, person::provider::connect};
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};
use workers::openid::ProviderError;

use crate::{
    DashboardContext,
    layout::{Page, PageError},
    login,
    login::own,
    request::{cookie, cookie_name, query, set},
};

/// The redirect URI, which must be registered with the provider.
const BACK: &str = "/ui/sign-in";
/// Holds the sign-in's name, the PKCE verifier and the next page while the user is at the provider.
const COOKIE: &str = "revolve-sign-in";
const LASTS: Duration = Duration::from_secs(600);

fn failed(message: impl Into<String>) -> PageError {
    PageError::new(StatusCode::BAD_GATEWAY, message.into())
}

fn not_answered(error: ProviderError) -> PageError {
    match error {
        ProviderError::Refused { code, description } => {
            failed(format!("the provider rejected the request ({code}): {description}"))
        }
        ProviderError::Unavailable(message) | ProviderError::Unfit(message) => failed(message),
    }
}

fn find(context: &DashboardContext, name: &str) -> Result<SignIn, PageError> {
    let state = context.consensus.local();
    let row = name.parse().ok().and_then(|name| state.sign_ins().get(&name)).cloned();
    row.filter(|row| row.offers(Flow::Browser)).ok_or_else(|| PageError::unknown("sign-in method", name))
}

/// The PKCE code challenge.
fn challenge(verifier: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(verifier))
}

/// Redirects the user to the provider.
pub(super) async fn go(
    Context(context): Context<Arc<DashboardContext>>,
    Path(name): Path<String>,
    request: Request,
) -> Page {
    let row = find(&context, &name)?;
    let next = query(request.uri(), "next");
    let own_address = issuer(&context, &request.into_parts().0).map_err(PageError::from)?;
    let provider = connect(&context, &row).await.map_err(not_answered)?.0.metadata;
    if provider.authorization_endpoint.is_empty() {
        return Err(failed(
            "this provider does not support browser sign-in: use `revolve login`, then `revolve ui`",
        ));
    }
    let mut random = [0; 32];
    aws_lc_rs::rand::fill(&mut random).expect("the system random number generator is available");
    let verifier = BASE64_URL_SAFE_NO_PAD.encode(random);
    let params = serde_urlencoded::to_string([
        ("response_type", "code"),
        ("client_id", &row.client_id),
        ("redirect_uri", &format!("{own_address}{BACK}")),
        ("scope", api::document::sign_in::scope_for(&row.scope, &provider.scopes_supported)),
        ("state", &challenge(&format!("state {verifier}"))),
        ("code_challenge", &challenge(&verifier)),
        ("code_challenge_method", "S256"),
    ])
    .unwrap_or_default();
    let separator = if provider.authorization_endpoint.contains('?') { '&' } else { '?' };
    let mut response =
        Redirect::to(&format!("{}{separator}{params}", provider.authorization_endpoint)).into_response();
    let cookie_value = format!("{name}|{verifier}|{}", BASE64_URL_SAFE_NO_PAD.encode(own(&next)));
    // The callback is a cross-site navigation, so this cookie must be `SameSite=Lax` to be sent with it.
    let cookie = set(&context, &cookie_name(&context, COOKIE), &cookie_value, BACK, "Lax", LASTS);
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    Ok(response)
}

/// Handles the provider's callback.
pub(super) async fn come_back(Context(context): Context<Arc<DashboardContext>>, request: Request) -> Page {
    let (parts, _) = request.into_parts();
    let param = |name| query(&parts.uri, name);
    let invalid_state = || {
        PageError::new(
            StatusCode::BAD_REQUEST,
            "this sign-in was not started here or has expired: sign in again".to_owned(),
        )
    };
    let saved = cookie(&parts.headers, &cookie_name(&context, COOKIE)).ok_or_else(invalid_state)?.to_owned();
    let mut fields = saved.splitn(3, '|');
    let (Some(name), Some(verifier), Some(next)) = (fields.next(), fields.next(), fields.next()) else {
        return Err(invalid_state());
    };
    if param("state") != challenge(&format!("state {verifier}")) {
        return Err(invalid_state());
    }
    let code = param("code");
    if code.is_empty() {
        return Err(failed(format!(
            "the provider returned an error: {} {}",
            param("error"),
            param("error_description")
        )));
    }
    let row = find(&context, name)?;
    let redirect_uri = format!("{}{BACK}", issuer(&context, &parts).map_err(PageError::from)?);
    let (provider, _permit) = connect(&context, &row).await.map_err(not_answered)?;
    let form = [
        ("grant_type", "authorization_code"),
        ("code", &code),
        ("redirect_uri", &redirect_uri),
        ("code_verifier", verifier),
    ];
    let proof = provider.redeem(&form).await.map_err(not_answered)?;
    let signed_in = person::sign_in_at(&context, &row, proof.expose_secret()).await;
    let token = signed_in.map_err(|error| PageError::new(StatusCode::FORBIDDEN, error.to_string()))?.token;
    let session = login::session_cookie(&context, token.expose_secret()).await;
    let session = session.map_err(|error| PageError::new(StatusCode::FORBIDDEN, error.to_string()))?;
    let next = BASE64_URL_SAFE_NO_PAD.decode(next).ok().and_then(|next| String::from_utf8(next).ok());
    let mut response: Response = login::again(&next.unwrap_or_default());
    response.headers_mut().append(header::SET_COOKIE, session);
    Ok(response)
}
