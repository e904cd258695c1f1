//! `revolve breakglass`: requests, approves and reviews emergency access.

#[cfg(test)]
mod tests;

use api::v1::{GetClusterRequest, RequestGrantRequest};
use clap::{Args, Subcommand};
use document::{Date, Grant, GrantReference, Login, Span};
use model::{level::Level, time::Time};
use revolve_client::{
    Client,
    v1::{
        ApproveGrantRequest, DenyGrantRequest, EndGrantRequest, GetGrantRequest, RevealGrantRequest,
        ReviewGrantRequest,
    },
};

use super::{envelope, non_empty, note_if_truncated};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, CommandResult, ExitKind},
    output::time_format::format_utc,
    query::unexpected_response,
    wait::{self, PollStatus},
};

/// Maximum time to wait for the login of an approved grant to be created.
const LOGIN_CREATION_TIMEOUT: Span = Span(60_000);

#[derive(Debug, Subcommand)]
pub enum BreakglassCommand {
    /// Request emergency access
    Request(RequestArgs),
    /// Approve someone else's request
    Approve {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
    },
    /// Deny a request, or an approved grant that has not started
    Deny {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
    },
    /// End a grant early
    End {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// List grants, newest first
    List {
        /// Only open grants
        #[arg(long)]
        open: bool,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
    /// Show a grant
    Get {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
    },
    /// Show the login to the requester, once
    Reveal {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
    },
    /// Review someone else's grant after it ends
    Review {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
        /// Result of the review
        #[arg(long, value_parser = non_empty())]
        note: String,
    },
    /// Request an envelope: a login that holders open together, without the cluster
    Seal(envelope::SealArgs),
    /// Print an envelope, to keep on paper or removable media
    Print {
        /// Grant id, such as bg-7
        #[arg(value_parser = non_empty())]
        id: String,
    },
    /// Decrypt your share of an envelope, for the person who opens or drills it
    Share(envelope::ShareArgs),
    /// Open an envelope; works without the cluster
    Open(envelope::OpenEnvelopeArgs),
    /// Test an envelope, its holders' keys and its login, without opening it
    Drill(envelope::ShareSourceArgs),
}

#[derive(Debug, Args)]
pub struct RequestArgs {
    /// Target name
    #[arg(long, value_parser = non_empty())]
    target: String,
    /// A role listed under breakGlassRoles of the target
    #[arg(long, value_parser = non_empty())]
    role: String,
    /// Lifetime from approval, or from --at; at most 4h
    #[arg(long = "ttl", alias = "duration", value_name = "SPAN")]
    duration: Span,
    /// Ticket reference
    #[arg(long, value_parser = non_empty())]
    ticket: String,
    /// Reason, for the audit log
    #[arg(long, value_parser = non_empty())]
    reason: String,
    /// Start at this time within the next 14 days, such as 2027-01-31T22:00:00+01:00
    #[arg(long, value_name = "INSTANT")]
    at: Option<Date>,
    /// Take the access now, if the target allows it; alerts everyone and must be reviewed
    #[arg(long, conflicts_with = "at")]
    without_approver: bool,
}

/// Waits until the login of an approved grant has been created.
pub(super) async fn wait_for_login(
    app: &App,
    client: &Client,
    verb: &str,
    id: &str,
) -> Result<(), CommandError> {
    let resume = format!("revolve breakglass {verb} {id}");
    wait::poll_until(&app.output, LOGIN_CREATION_TIMEOUT, &resume, async || {
        let grant = client.get_grant(GetGrantRequest { id: id.to_owned() }).await?.grant;
        Ok(match grant {
            Some(grant) if matches!(grant.stage.as_str(), "prepare" | "install" | "uncertain") => {
                PollStatus::Pending(describe_login_wait(id, &grant.failure))
            }
            Some(_) | None => PollStatus::Done(()),
        })
    })
    .await
}

/// `failure` is that of the last attempt, or empty.
fn describe_login_wait(id: &str, failure: &str) -> String {
    if failure.is_empty() {
        format!("{id}: its login is being created")
    } else {
        format!("{id}: its login could not be created yet: {failure}")
    }
}

pub async fn run(app: &App, verb: BreakglassCommand) -> CommandResult {
    match verb {
        BreakglassCommand::Request(args) => run_request(app, args).await?,
        BreakglassCommand::Approve { id } => run_approve(app, id).await?,
        BreakglassCommand::Deny { id, reason } => {
            app.client()?.deny_grant(DenyGrantRequest { id: id.clone(), reason }).await?;
            app.output.print_note(&format!("grant `{id}` is denied"));
        }
        BreakglassCommand::End { id, reason, yes } => {
            confirm(&app.output, yes, &format!("ending grant `{id}`"), &id)?;
            app.client()?.end_grant(EndGrantRequest { id: id.clone(), reason }).await?;
            app.output.print_note(&format!("grant `{id}` is ending; see `revolve breakglass get {id}`"));
        }
        BreakglassCommand::List { open, limit } => {
            let page = app
                .client()?
                .grants(api::v1::ListGrantsRequest { open_only: open, limit, ..Default::default() })
                .await?;
            app.output.print_list(&page.grants.iter().map(Grant::from).collect::<Vec<_>>())?;
            note_if_truncated(app, &page.next_page_token);
        }
        BreakglassCommand::Get { id } => {
            let grant = app.client()?.get_grant(GetGrantRequest { id }).await?.grant;
            app.output.print_item(&Grant::from(&grant.ok_or_else(unexpected_response)?))?;
        }
        BreakglassCommand::Reveal { id } => {
            let client = app.client()?;
            wait_for_login(app, &client, "reveal", &id).await?;
            let grant = client.get_grant(GetGrantRequest { id: id.clone() }).await?.grant;
            let login = client.reveal_grant(RevealGrantRequest { id }).await?;
            for warning in grant.iter().flat_map(|grant| &grant.warnings) {
                app.output.print_note(&format!("warning: {warning}"));
            }
            app.output.print_note("this login is shown once, now; it ends by itself");
            app.output.print_view(&Login::from(login))?;
        }
        BreakglassCommand::Review { id, note } => {
            app.client()?.review_grant(ReviewGrantRequest { id: id.clone(), note }).await?;
            app.output.print_note(&format!("grant `{id}` is reviewed"));
        }
        BreakglassCommand::Seal(args) => envelope::run_seal(app, args).await?,
        BreakglassCommand::Print { id } => envelope::run_print(app, id).await?,
        BreakglassCommand::Share(args) => envelope::run_share(&args)?,
        BreakglassCommand::Open(args) => envelope::run_open(app, args).await?,
        BreakglassCommand::Drill(args) => envelope::run_drill(app, &args).await?,
    }
    Ok(ExitKind::Done)
}

async fn run_request(app: &App, args: RequestArgs) -> Result<(), CommandError> {
    let RequestArgs { target, role, duration, ticket, reason, at, without_approver } = args;
    let client = app.client()?;
    if at.is_some() || without_approver {
        check_level(&client, Level::FOURTH, if without_approver { "`--without-approver`" } else { "`--at`" })
            .await?;
    }
    // In the API, 0 means no start time. Send the epoch as 1, so that it still counts as a time in the past.
    let starts_ms = at.map_or(0, |at| at.0.max(1));
    let request = RequestGrantRequest {
        target,
        role,
        duration_ms: duration.0,
        ticket,
        reason,
        starts_ms,
        without_approver,
    };
    let id = client.create_grant(request).await?.id;
    app.output.print_text(&GrantReference { id: id.clone() }, &format!("{id}\n"))?;
    app.output.print_note(&if without_approver {
        format!(
            "granted without an approver: an alert goes to each declared notification, if there is any, and someone \
             else must review the grant after it has ended; get the login with `revolve breakglass reveal {id}`"
        )
    } else {
        let deadline = at.map(|at| format!(", before its start at {}", format_utc(Time(at.0))));
        format!("waiting for `revolve breakglass approve {id}` by someone else{}", deadline.unwrap_or_default())
    });
    Ok(())
}

async fn run_approve(app: &App, id: String) -> Result<(), CommandError> {
    let client = app.client()?;
    client.approve_grant(ApproveGrantRequest { id: id.clone() }).await?;
    // The approval is committed, so a failure to read it back must not fail the command.
    let grant = client.get_grant(GetGrantRequest { id: id.clone() }).await.ok().and_then(|found| found.grant);
    let period = grant
        .filter(|grant| grant.starts_ms > 0)
        .map(|grant| format!(" for {} from {}", Span(grant.duration_ms), format_utc(Time(grant.starts_ms))));
    app.output.print_note(&format!("grant `{id}` is approved{}", period.unwrap_or_default()));
    Ok(())
}

/// Refuses `feature` unless the cluster has reached `level`, or all known nodes support it. An older node would
/// ignore the fields that it does not know, and accept the rest of the request.
pub(super) async fn check_level(client: &Client, level: Level, feature: &str) -> Result<(), CommandError> {
    let cluster = client.get_cluster(GetClusterRequest::default()).await?;
    let oldest = cluster.members.iter().filter_map(|member| member.known_feature_level).min();
    if Level(oldest.unwrap_or_default().max(cluster.feature_level)) >= level {
        return Ok(());
    }
    Err(CommandError::refused(
        format!("{feature} needs feature level {level}, and some nodes run an older version"),
        "upgrade the nodes that `revolve cluster status` names",
    ))
}
