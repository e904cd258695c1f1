//! `revolve identity` and `revolve owner`: locks, reviews, risk levels and departures.

mod explain;
mod reach;

use std::path::PathBuf;

use api::v1::{
    GetResourceRequest, LockIdentityRequest, RecordDepartureRequest, ResourceKind, ReviewIdentityRequest,
    SetRiskRequest, UnlockIdentityRequest, resource::Kind as Wire,
};
use clap::Subcommand;
use document::{Date, RevocationResult, Span, kind::Kind};
use model::resource::teams::is_same_name;

use super::{non_empty, resource};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    query,
};

#[derive(Debug, Subcommand)]
pub enum IdentityCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Compare a workload's token with the identities; exit 2 unless exactly one matches
    Explain {
        /// File with the JWT, or - for standard input; it is not sent anywhere
        #[arg(value_name = "FILE")]
        token: PathBuf,
        /// Compare only with this identity
        #[arg(long, value_name = "NAME", value_parser = non_empty())]
        identity: Option<String>,
    },
    /// Compare the privileges granted to an identity with those it has used
    Reach {
        /// Identity name
        #[arg(value_parser = non_empty())]
        name: String,
        /// How far to look back; 90d by default and at most
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        window: Option<Span>,
    },
    /// Revoke all of an identity's access and issue nothing until it is unlocked
    Lock {
        /// Identity name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Unlock an identity; its credentials get new values
    Unlock {
        /// Identity name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Why the lock is no longer needed
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
    /// Record an access review and set the next review date
    Review(ReviewIdentityArgs),
    /// Set an identity's risk level, for use in policies
    Risk {
        /// Identity name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Risk level
        #[arg(value_parser = ["low", "elevated", "high"])]
        risk: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct ReviewIdentityArgs {
    /// Identity name
    #[arg(value_parser = non_empty())]
    name: String,
    /// What the identity may do
    #[arg(
        long = "permissions",
        alias = "may",
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    permissions: String,
    /// When it uses its access
    #[arg(
        long = "usage",
        alias = "when",
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    usage: String,
    /// When its access expires
    #[arg(
        long = "expiry",
        alias = "ends",
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    expiry: String,
    /// Responsible person or team
    #[arg(long, default_value = "", hide_default_value = true)]
    owner: String,
    /// When it was last needed
    #[arg(
        long = "last-used",
        alias = "used",
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    last_used: String,
    /// Next review date, as YYYY-MM-DD
    #[arg(long, value_name = "DATE")]
    next: Date,
}

#[derive(Debug, Subcommand)]
pub enum OwnerCommand {
    /// Revoke an owner's access and rotate the secrets they know; reassign their identities within 14 days
    Leave {
        /// Owner, as written in identities
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
    /// Record that an owner has returned
    Return {
        /// Owner, as written in identities
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
}

pub async fn run(app: &App, verb: IdentityCommand) -> CommandResult {
    match verb {
        IdentityCommand::Resource(verb) => return resource::run(app, Kind::Identity, verb).await,
        IdentityCommand::Explain { token, identity } => {
            return explain::run(app, &token, identity.as_deref()).await;
        }
        IdentityCommand::Reach { name, window } => return reach::run(app, name, window).await,
        IdentityCommand::Lock { name, reason, yes } => {
            let action = format!(
                "locking identity `{name}` (all its logins end; its credentials get new values at unlock)"
            );
            confirm(&app.output, yes, &action, &name)?;
            let response =
                app.client()?.lock_identity(LockIdentityRequest { name: name.clone(), reason }).await?;
            app.output.print_summary(&RevocationResult {
                id: response.id.clone(),
                revisions: response.revisions,
            })?;
            app.output.print_note(&format!(
                "locked until `revolve identity unlock {name} --reason REASON`; its leases: `revolve lease list`"
            ));
        }
        IdentityCommand::Unlock { name, reason } => {
            let request = UnlockIdentityRequest { name: name.clone(), reason };
            app.client()?.unlock_identity(request).await?;
            app.output.print_note(&format!("identity `{name}` is unlocked; its credentials get new values"));
        }
        IdentityCommand::Review(args) => run_review(app, args).await?,
        IdentityCommand::Risk { name, risk, reason } => {
            let request = SetRiskRequest { name: name.clone(), risk: risk.clone(), reason };
            app.client()?.set_risk(request).await?;
            app.output.print_note(&format!("the risk of identity `{name}` is {risk}"));
        }
    }
    Ok(ExitKind::Done)
}

async fn run_review(app: &App, args: ReviewIdentityArgs) -> Result<(), CommandError> {
    let ReviewIdentityArgs { name, permissions, usage, expiry, owner, last_used, next } = args;
    let request = ReviewIdentityRequest {
        name: name.clone(),
        may: permissions,
        when: usage,
        ends: expiry,
        owner: owner.clone(),
        used: last_used,
        next_ms: next.0,
    };
    let client = app.client()?;
    client.review_identity(request).await?;
    app.output.print_note(&format!("identity `{name}` is reviewed; update `reviewBy` in its YAML file too"));
    // The review is recorded, so a failure to read the identity must not fail the command.
    let request = GetResourceRequest { kind: ResourceKind::Identity.into(), name };
    let stored = match client.resource(request).await {
        Ok(response) => response.resource.and_then(|resource| resource.kind),
        Err(error) => {
            app.output
                .print_note(&format!("warning: failed to check that `{owner}` owns the identity: {error}"));
            None
        }
    };
    if let Some(Wire::Identity(identity)) = stored
        && !is_same_name(&identity.owner, &owner)
    {
        app.output.print_note(&format!(
            "warning: the review names `{owner}`, but the identity still belongs to `{}`; to move it, \
             change `owner` in its YAML file",
            identity.owner
        ));
    }
    Ok(())
}

pub async fn run_owner(app: &App, verb: OwnerCommand) -> CommandResult {
    let (owner, returned, reason) = match verb {
        OwnerCommand::Leave { name, reason } => (name, false, reason),
        OwnerCommand::Return { name, reason } => (name, true, reason),
    };
    let client = app.client()?;
    let request = RecordDepartureRequest { owner: owner.clone(), returned, reason };
    let response = client.record_departure(request).await?;
    if !response.revoked_tokens.is_empty() {
        app.output.print_note(&format!("revoked tokens: {}", response.revoked_tokens.join(", ")));
    }
    if !response.kept_tokens.is_empty() {
        app.output.print_note(&format!(
            "tokens that keep working: {}; a departure revokes no machine or spare tokens, and a team's tokens \
             only from feature level 6 on: if `{owner}` holds one, have an admin run `revolve token revoke NAME`",
            response.kept_tokens.join(", ")
        ));
    }
    let identities = query::fetch_all_resources(&client, Kind::Identity)
        .await?
        .into_iter()
        .filter_map(|resource| resource.kind);
    let is_owned = |resource: &Wire| matches!(resource, Wire::Identity(identity) if identity.owner.to_lowercase() == owner.to_lowercase());
    let owned_count = identities.filter(is_owned).count();
    let next =
        if returned { "" } else { "; `revolve finding list` shows what has ended and what is left to do" };
    app.output.print_note(&format!("`{owner}` is the owner of {owned_count} identities{next}"));
    let has_tokens = !response.revoked_tokens.is_empty() || !response.kept_tokens.is_empty();
    if !returned && !has_tokens && owned_count == 0 {
        app.output.print_note(&format!(
            "warning: `{owner}` had no token to revoke and owns no identity, so check the spelling; \
             `revolve owner return` undoes this"
        ));
    }
    Ok(ExitKind::Done)
}
