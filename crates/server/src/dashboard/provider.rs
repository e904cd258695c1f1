//! Browser sign-in through an OpenID Connect provider (authorization code flow with PKCE).

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{Path, Request, State as Context},
    http::{StatusCode, header},
    response::{IntoResponse as _, Redirect, Response},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use model::resource::sign_in::{Flow, SignIn};
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};
use workers::openid::ProviderError;

use super::{
    layout::{Page, PageError},
    login::{self, own},
    request::{cookie, cookie_name, query, set},
};
use crate::{
    auth::person::{self, provider::connect},
    service::context::ServiceContext,
    transport::http::signals::issuer,
};

/// The redirect URI, which must be registered with the provider.
const BACK: &str = "/ui/sign-in";
/// Holds the sign-in's name, the PKCE verifier and the next page while the user is at the provider.
const COOKIE: &str = "revolve-sign-in";
const LASTS: Duration = Duration::from_secs(600);

fn failed(why: impl Into<String>) -> PageError {
    PageError::new(StatusCode::BAD_GATEWAY, why.into())
}

fn not_answered(error: ProviderError) -> PageError {
    match error {
        ProviderError::Refused { code, description } => {
            failed(format!("the provider refuses ({code}): {description}"))
        }
        ProviderError::Unavailable(why) | ProviderError::Unfit(why) => failed(why),
    }
}

fn find(context: &ServiceContext, name: &str) -> Result<SignIn, PageError> {
    let state = context.consensus.local();
    let row = name.parse().ok().and_then(|name| state.sign_ins().get(&name)).cloned();
    row.filter(|row| row.offers(Flow::Browser)).ok_or_else(|| PageError::unknown("way to sign in", name))
}

/// The PKCE code challenge.
fn challenge(verifier: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(verifier))
}

/// Sends the person to the provider.
pub(super) async fn go(
    Context(context): Context<Arc<ServiceContext>>,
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
    aws_lc_rs::rand::fill(&mut random).expect("the system's random generator answers");
    let verifier = BASE64_URL_SAFE_NO_PAD.encode(random);
    let asked = serde_urlencoded::to_string([
        ("response_type", "code"),
        ("client_id", &row.client_id),
        ("redirect_uri", &format!("{own_address}{BACK}")),
        ("scope", api::document::sign_in::scope_for(&row.scope, &provider.scopes_supported)),
        ("state", &challenge(&format!("state {verifier}"))),
        ("code_challenge", &challenge(&verifier)),
        ("code_challenge_method", "S256"),
    ])
    .unwrap_or_default();
    let sign = if provider.authorization_endpoint.contains('?') { '&' } else { '?' };
    let mut response =
        Redirect::to(&format!("{}{sign}{asked}", provider.authorization_endpoint)).into_response();
    let kept = format!("{name}|{verifier}|{}", BASE64_URL_SAFE_NO_PAD.encode(own(&next)));
    // The provider leads back from another site, so this cookie has to come along.
    let cookie = set(&context, &cookie_name(&context, COOKIE), &kept, BACK, "Lax", LASTS);
    cookie.map(|cookie| response.headers_mut().append(header::SET_COOKIE, cookie));
    Ok(response)
}

/// Handles the provider's callback.
pub(super) async fn come_back(Context(context): Context<Arc<ServiceContext>>, request: Request) -> Page {
    let (parts, _) = request.into_parts();
    let answer = |name| query(&parts.uri, name);
    let again = || {
        PageError::new(StatusCode::BAD_REQUEST, "this sign-in was not begun here, or too long ago".to_owned())
    };
    let kept = cookie(&parts.headers, &cookie_name(&context, COOKIE)).ok_or_else(again)?.to_owned();
    let mut kept = kept.splitn(3, '|');
    let (Some(name), Some(verifier), Some(next)) = (kept.next(), kept.next(), kept.next()) else {
        return Err(again());
    };
    if answer("state") != challenge(&format!("state {verifier}")) {
        return Err(again());
    }
    let code = answer("code");
    if code.is_empty() {
        return Err(failed(format!(
            "the provider says: {} {}",
            answer("error"),
            answer("error_description")
        )));
    }
    let row = find(&context, name)?;
    let back = format!("{}{BACK}", issuer(&context, &parts).map_err(PageError::from)?);
    let (provider, _permit) = connect(&context, &row).await.map_err(not_answered)?;
    let form = [
        ("grant_type", "authorization_code"),
        ("code", &code),
        ("redirect_uri", &back),
        ("code_verifier", verifier),
    ];
    let proof = provider.redeem(&form).await.map_err(not_answered)?;
    let signed_in = person::sign_in_at(&context, &row, proof.expose_secret()).await;
    let token = signed_in.map_err(|error| PageError::new(StatusCode::FORBIDDEN, error.to_string()))?.token;
    let entered = login::session_cookie(&context, token.expose_secret()).await;
    let entered = entered.map_err(|why| PageError::new(StatusCode::FORBIDDEN, why))?;
    let next = BASE64_URL_SAFE_NO_PAD.decode(next).ok().and_then(|next| String::from_utf8(next).ok());
    let mut response: Response = login::again(&next.unwrap_or_default());
    response.headers_mut().append(header::SET_COOKIE, entered);
    Ok(response)
}
