//! Issues, lists, renews and revokes tokens.

use std::ops::Bound;

use api::v1;
use model::{
    State,
    access::token::{Role, TokenTerms},
    caps,
    command::{Command, IssueToken, RefreshToken, RenewToken, RevokeToken},
    level::Level,
    name::TokenName,
    retention::HistoryKind,
    time::Span,
};
use secrecy::ExposeSecret as _;

use super::page;
use crate::{
    auth::{bearer_token::BearerToken, principal::check_principal},
    error::CallError,
    service::call::ApiCall,
};
use document::FromRow;

pub(super) async fn issue_token(
    call: &ApiCall,
    request: v1::IssueTokenRequest,
) -> Result<v1::IssueTokenResponse, CallError> {
    call.record_object("token", &request.name);
    let bearer = BearerToken::generate(document::parse("name", &request.name)?);
    let has_principal = !request.principal.is_empty();
    let principal = if request.principal.is_empty() { request.name } else { request.principal };
    check_principal(&principal)?;
    let consumer = match request.consumer.as_str() {
        "" => None,
        name => Some(document::parse("consumer", name)?),
    };
    let identity = match request.identity.as_str() {
        "" => None,
        name => Some(document::parse("identity", name)?),
    };
    let (ttl, terms) = token_lifetime(call.local_state().level(), Span(request.ttl_ms), &request.reason);
    let expires = ttl.map(|ttl| call.now().plus(ttl));
    let departure_warning = call.local_state().has_left(&principal).then(|| {
        format!(
            "`{principal}` has left, but this token works; if that is a mistake, run `revolve token revoke {}`",
            bearer.name()
        )
    });
    let command = IssueToken {
        name: bearer.name().clone(),
        principal,
        role: document::parse::<Role>("role", &request.role)?,
        consumer,
        hash: bearer.hash(),
        expires,
        reason: request.reason,
        environments: request.environments,
        owners: request.owners,
        identity,
        terms,
    };
    call.propose(command).await?;
    let token = bearer.to_text().expose_secret().to_owned();
    let state = call.local_state();
    let has_ttl = request.ttl_ms > 0;
    let renewable =
        state.tokens().get(bearer.name()).filter(|row| has_principal && has_ttl && row.is_refreshable());
    let renewal_warning = renewable.map(|row| {
        format!(
            "`{}` is not known as a person, so the holder can renew this token without a limit; for a token that \
             ends at its `--ttl`, use the person's email address as the principal",
            row.principal
        )
    });
    let warnings = departure_warning.into_iter().chain(renewal_warning).collect();
    Ok(v1::IssueTokenResponse { token, expires_ms: expires.map_or(0, |at| at.0), warnings })
}

/// Returns a new token's lifetime. A TTL above the maximum is shortened instead of refused, so that scripts that
/// request one keep working.
fn token_lifetime(level: Level, requested: Span, reason: &str) -> (Option<Span>, TokenTerms) {
    let max_ttl = if reason.trim().is_empty() { caps::TOKEN_MAX } else { caps::TOKEN_MAX_WITH_REASON };
    match requested {
        // Sliding expiry needs feature level 3. Below it, such a token never expires.
        Span(0) if level < Level::THIRD => (None, TokenTerms::Fixed),
        Span(0) => (Some(caps::TOKEN_IDLE_TIMEOUT), TokenTerms::Sliding),
        requested => (Some(requested.min(max_ttl)), TokenTerms::Fixed),
    }
}

/// Extends the caller's own token when it is about to expire.
pub(super) async fn renew_token(
    call: &ApiCall,
    _: v1::RenewTokenRequest,
) -> Result<v1::RenewTokenResponse, CallError> {
    let refreshed = refresh_token(call, v1::RefreshTokenRequest { can_replace: false }).await?;
    Ok(v1::RenewTokenResponse { expires_ms: refreshed.expires_ms })
}

/// Extends the caller's own token, and returns a new secret for it if one is due.
pub(super) async fn refresh_token(
    call: &ApiCall,
    request: v1::RefreshTokenRequest,
) -> Result<v1::RefreshTokenResponse, CallError> {
    let (name, now) = (&call.caller.token, call.now());
    call.record_object("token", name.as_str());
    let mut state = call.current_state().await?;
    let successor = request.can_replace.then(|| BearerToken::generate(name.clone()));
    if let Some(renewal) = due_renewal(call, &state, successor.as_ref()) {
        call.propose(renewal).await?;
        state = call.current_state().await?;
    }
    let token = state.tokens().get(name);
    // Return the new secret only if the renewal has stored it.
    let successor =
        successor.filter(|bearer| token.is_some_and(|token| token.accepts_secret(&bearer.hash(), now)));
    // The holder plans its next refresh by its own clock, and must not be late if the cluster's time is ahead.
    let lead = call.context.consensus.view().state_lead.unwrap_or_default();
    Ok(v1::RefreshTokenResponse {
        expires_ms: token.and_then(|token| token.expires).map_or(0, |at| at.0.saturating_sub(lead.0)),
        token: successor.map(|bearer| bearer.to_text().expose_secret().to_owned()).unwrap_or_default(),
    })
}

/// Extends the caller's own token. It is cheap enough for every poll, because it reads only the local state.
pub(in crate::service) async fn extend_if_due(call: &ApiCall) -> Result<(), CallError> {
    let Some(renewal) = due_renewal(call, &call.local_state(), None) else { return Ok(()) };
    call.propose(renewal).await.map(drop)
}

fn due_renewal(call: &ApiCall, state: &State, successor: Option<&BearerToken>) -> Option<Command> {
    let (token, hash) = state.tokens().get(&call.caller.token).zip(call.caller.secret_hash)?;
    let name = token.name.clone();
    if state.level() >= Level::FOURTH && token.is_refreshable() {
        let refresh = RefreshToken { name, hash, successor: successor.map(BearerToken::hash) };
        refresh.refreshed(state, token, call.now()).map(|_| refresh.into())
    } else {
        token.renewed_expiry(call.now()).map(|_| RenewToken { name }.into())
    }
}

pub(super) async fn list_tokens(
    call: &ApiCall,
    request: v1::ListTokensRequest,
) -> Result<v1::ListTokensResponse, CallError> {
    let state = call.current_state().await?;
    let rows =
        state.tokens().range((page::parse_page_token::<TokenName>(&request.page_token)?, Bound::Unbounded));
    let page =
        page::page_or_all(rows.map(|(name, token)| (name, v1::Token::from_row(token))), request.page_size)?;
    let pruned = state.pruned(&HistoryKind::Tokens).map(FromRow::from_row);
    Ok(v1::ListTokensResponse { tokens: page.rows, next_page_token: page.next_token, pruned })
}

pub(super) async fn revoke_token(
    call: &ApiCall,
    request: v1::RevokeTokenRequest,
) -> Result<v1::RevokeTokenResponse, CallError> {
    call.record_object("token", &request.name);
    let name = document::parse("name", &request.name)?;
    call.propose(RevokeToken { name, reason: request.reason }).await?;
    Ok(v1::RevokeTokenResponse {})
}
