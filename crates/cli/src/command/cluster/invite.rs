//! `revolve cluster invite`: creates, lists and revokes join tokens.

use api::{
    document::{IssuedToken, JoinToken, Span, Timestamp},
    v1::{CreateJoinTokenRequest, ListJoinTokensRequest, RevokeJoinTokenRequest},
};

use super::text;
use crate::{
    app::App,
    confirm::confirm,
    exit::{Exit, Outcome},
};

#[derive(Debug, clap::Args)]
pub struct Invite {
    /// Invitation name [default: generated]
    #[arg(long, value_parser = text())]
    name: Option<String>,
    /// Lifetime, at most 24h
    #[arg(long = "ttl", alias = "expires", value_name = "SPAN", default_value = "1h", value_parser = Span::parse_nonzero)]
    expires: Span,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
}

#[derive(Debug, clap::Args)]
pub struct Revoke {
    /// Invitation name
    #[arg(value_parser = text())]
    name: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = text())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn invite(app: &App, args: Invite) -> Outcome {
    let request = CreateJoinTokenRequest {
        name: args.name.unwrap_or_default(),
        ttl_ms: args.expires.0,
        reason: args.reason,
    };
    let response = app.client()?.create_join_token(request).await?;
    let issued = IssuedToken {
        name: response.name,
        token: response.token.into(),
        expires: Timestamp(response.expires_ms),
    };
    app.output
        .note("this token admits one node and is shown once, now; copy it to a file on the new machine:");
    app.output
        .note("revolve cluster join --token-file FILE --server HOST:PORT --dir DIR --root-key-file FILE");
    app.output.screen(&issued)?;
    Ok(Exit::Done)
}

pub async fn list(app: &App) -> Outcome {
    let found = app.client()?.list_join_tokens(ListJoinTokensRequest {}).await?.tokens;
    app.output.list(&found.iter().map(JoinToken::from).collect::<Vec<_>>())?;
    Ok(Exit::Done)
}

pub async fn revoke(app: &App, args: Revoke) -> Outcome {
    let Revoke { name, reason, yes } = args;
    confirm(&app.output, yes, &format!("revoking invitation `{name}`"), &name)?;
    app.client()?.revoke_join_token(RevokeJoinTokenRequest { name: name.clone(), reason }).await?;
    app.output.note(&format!("invitation `{name}` is revoked"));
    Ok(Exit::Done)
}
