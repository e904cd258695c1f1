//! Creates, lists and revokes join tokens.

use api::v1;
use document::{FieldError, FromRow};
use model::{
    command::{CreateJoinToken, RevokeJoinToken},
    name::JoinTokenName,
    refusal::Code,
    time::Span,
};
use secrecy::ExposeSecret as _;

use crate::{error::CallError, join::JoinToken, service::call::ApiCall};

const DEFAULT_TTL: Span = Span::hours(1);

pub(super) async fn create_join_token(
    call: &ApiCall,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::CreateJoinTokenResponse, CallError> {
    let name = if request.name.is_empty() { random_name()? } else { document::parse("name", &request.name)? };
    call.record_object("join-token", name.as_str());
    let token = JoinToken::generate(name.clone(), call.context.tls.authority_fingerprint());
    let ttl = if request.ttl_ms == 0 { DEFAULT_TTL } else { Span(request.ttl_ms) };
    let command = CreateJoinToken { name: name.clone(), hash: token.hash(), ttl, reason: request.reason };
    call.propose(command).await?;
    let expires = call.local_state().join_tokens().get(&name).map_or(0, |token| token.expires.0);
    Ok(v1::CreateJoinTokenResponse {
        name: name.to_string(),
        token: token.to_text().expose_secret().to_owned(),
        expires_ms: expires,
    })
}

fn random_name() -> Result<JoinTokenName, FieldError> {
    let number: u64 = rand::random();
    document::parse("name", &format!("join-{number:016x}"))
}

pub(super) async fn list_join_tokens(
    call: &ApiCall,
    _: v1::ListJoinTokensRequest,
) -> Result<v1::ListJoinTokensResponse, CallError> {
    let state = call.current_state().await?;
    Ok(v1::ListJoinTokensResponse {
        tokens: state.join_tokens().values().map(v1::JoinToken::from_row).collect(),
    })
}

pub(super) async fn revoke_join_token(
    call: &ApiCall,
    request: v1::RevokeJoinTokenRequest,
) -> Result<v1::RevokeJoinTokenResponse, CallError> {
    call.record_object("join-token", &request.name);
    let name = document::parse("name", &request.name)?;
    if !call.current_state().await?.join_tokens().contains(&name) {
        return Err(CallError::refused(Code::UnknownToken, format!("there is no join token `{name}`")));
    }
    call.propose(RevokeJoinToken { name, reason: request.reason }).await?;
    Ok(v1::RevokeJoinTokenResponse {})
}
