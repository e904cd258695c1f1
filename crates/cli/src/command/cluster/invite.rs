//! `revolve cluster invite`: creates, lists and revokes join tokens.

use api::v1::{CreateJoinTokenRequest, ListJoinTokensRequest, RevokeJoinTokenRequest};
use document::{IssuedToken, JoinToken, Span, Timestamp};

use super::non_empty;
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandResult, ExitKind},
};

#[derive(Debug, clap::Args)]
pub struct InviteArgs {
    /// Invitation name [default: generated]
    #[arg(long, value_parser = non_empty())]
    name: Option<String>,
    /// Lifetime, at most 24h
    #[arg(long = "ttl", alias = "expires", value_name = "SPAN", default_value = "1h", value_parser = Span::parse_nonzero)]
    ttl: Span,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
}

#[derive(Debug, clap::Args)]
pub struct RevokeInvitationArgs {
    /// Invitation name
    #[arg(value_parser = non_empty())]
    name: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Skip confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn create_invitation(app: &App, args: InviteArgs) -> CommandResult {
    let request = CreateJoinTokenRequest {
        name: args.name.unwrap_or_default(),
        ttl_ms: args.ttl.0,
        reason: args.reason,
    };
    let response = app.client()?.create_join_token(request).await?;
    let issued = IssuedToken {
        name: response.name,
        token: response.token.into(),
        expires: Timestamp(response.expires_ms),
    };
    app.output.print_note(
        "this token admits one node and is shown once, now; copy it to a file on the new machine:",
    );
    app.output.print_note(
        "revolve cluster join --token-file FILE --server HOST:PORT --dir DIR --root-key-file FILE",
    );
    app.output.print_view(&issued)?;
    Ok(ExitKind::Done)
}

pub async fn list_invitations(app: &App) -> CommandResult {
    let tokens = app.client()?.list_join_tokens(ListJoinTokensRequest {}).await?.tokens;
    app.output.print_list(&tokens.iter().map(JoinToken::from).collect::<Vec<_>>())?;
    Ok(ExitKind::Done)
}

pub async fn revoke_invitation(app: &App, args: RevokeInvitationArgs) -> CommandResult {
    let RevokeInvitationArgs { name, reason, yes } = args;
    confirm(&app.output, yes, &format!("revoking invitation `{name}`"), &name)?;
    app.client()?.revoke_join_token(RevokeJoinTokenRequest { name: name.clone(), reason }).await?;
    app.output.print_note(&format!("invitation `{name}` is revoked"));
    Ok(ExitKind::Done)
}
