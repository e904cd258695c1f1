//! `revolve breakglass`: requests, approves and reviews emergency access.

use api::document::{Grant, GrantReference, Login, Span};
use clap::Subcommand;
use client::{
    Client,
    v1::{
        ApproveGrantRequest, DenyGrantRequest, EndGrantRequest, GetGrantRequest, RequestGrantRequest,
        RevealGrantRequest, ReviewGrantRequest,
    },
};

use super::{envelope, note_older, text};
use crate::{
    app::App,
    confirm::confirm,
    exit::{CommandError, Exit, Outcome},
    query::unknown_answer,
    wait::{self, Poll},
};

/// Maximum time to wait for the login of an approved grant to be created.
const MADE_WITHIN: Span = Span(60_000);

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Request emergency access
    Request {
        /// Target name
        #[arg(long, value_parser = text())]
        target: String,
        /// A role listed under breakGlassRoles of the target
        #[arg(long, value_parser = text())]
        role: String,
        /// Lifetime from approval, at most 4h
        #[arg(long = "ttl", alias = "duration", value_name = "SPAN")]
        duration: Span,
        /// Ticket reference
        #[arg(long, value_parser = text())]
        ticket: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
    },
    /// Approve someone else's request
    Approve {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
    },
    /// Deny a request
    Deny {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
    },
    /// End a grant early
    End {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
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
        #[arg(value_parser = text())]
        id: String,
    },
    /// Show the login to the requester, once
    Reveal {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
    },
    /// Review someone else's grant after it ends
    Review {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
        /// Result of the review
        #[arg(long, value_parser = text())]
        note: String,
    },
    /// Request an envelope: a login that holders open together, without the cluster
    Seal(envelope::Seal),
    /// Print an envelope, to keep on paper or removable media
    Print {
        /// Grant id, such as bg-7
        #[arg(value_parser = text())]
        id: String,
    },
    /// Decrypt your share of an envelope, for the person who opens or drills it
    Share(envelope::Share),
    /// Open an envelope; works without the cluster
    Open(envelope::Open),
    /// Test an envelope, its holders' keys and its login, without opening it
    Drill(envelope::Gathering),
}

/// Waits until the login of an approved grant has been created.
pub(super) async fn ready(app: &App, client: &Client, verb: &str, id: &str) -> Result<(), CommandError> {
    let resume = format!("revolve breakglass {verb} {id}");
    wait::until(&app.output, MADE_WITHIN, &resume, async || {
        let found = client.get_grant(GetGrantRequest { id: id.to_owned() }).await?.grant;
        Ok(match found {
            Some(grant) if matches!(grant.stage.as_str(), "prepare" | "install" | "uncertain") => {
                Poll::Pending(format!("{id}: its login is being made"))
            }
            Some(_) | None => Poll::Done(()),
        })
    })
    .await
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    match verb {
        Verb::Request { target, role, duration, ticket, reason } => {
            let request = RequestGrantRequest { target, role, duration_ms: duration.0, ticket, reason };
            let id = app.client()?.request_grant(request).await?.id;
            app.output.text(&GrantReference { id: id.clone() }, &format!("{id}\n"))?;
            app.output.note(&format!("waiting for `revolve breakglass approve {id}` by someone else"));
        }
        Verb::Approve { id } => {
            app.client()?.approve_grant(ApproveGrantRequest { id: id.clone() }).await?;
            app.output.note(&format!("grant `{id}` is approved"));
        }
        Verb::Deny { id, reason } => {
            app.client()?.deny_grant(DenyGrantRequest { id: id.clone(), reason }).await?;
            app.output.note(&format!("grant `{id}` is denied"));
        }
        Verb::End { id, reason, yes } => {
            confirm(&app.output, yes, &format!("ending grant `{id}`"), &id)?;
            app.client()?.end_grant(EndGrantRequest { id: id.clone(), reason }).await?;
            app.output.note(&format!("grant `{id}` is ending; see `revolve breakglass get {id}`"));
        }
        Verb::List { open, limit } => {
            let found = app
                .client()?
                .grants(api::v1::ListGrantsRequest { open_only: open, limit, ..Default::default() })
                .await?;
            app.output.list(&found.grants.iter().map(Grant::from).collect::<Vec<_>>())?;
            note_older(app, &found.next_page_token);
        }
        Verb::Get { id } => {
            let found = app.client()?.get_grant(GetGrantRequest { id }).await?.grant;
            app.output.item(&Grant::from(&found.ok_or_else(unknown_answer)?))?;
        }
        Verb::Reveal { id } => {
            let client = app.client()?;
            ready(app, &client, "reveal", &id).await?;
            let login = client.reveal_grant(RevealGrantRequest { id }).await?;
            app.output.note("this login is shown once, now; it ends by itself");
            app.output.screen(&Login::from(login))?;
        }
        Verb::Review { id, note } => {
            app.client()?.review_grant(ReviewGrantRequest { id: id.clone(), note }).await?;
            app.output.note(&format!("grant `{id}` is reviewed"));
        }
        Verb::Seal(args) => envelope::seal(app, args).await?,
        Verb::Print { id } => envelope::print(app, id).await?,
        Verb::Share(args) => envelope::share(&args)?,
        Verb::Open(args) => envelope::open(app, args).await?,
        Verb::Drill(args) => envelope::drill(app, &args).await?,
    }
    Ok(Exit::Done)
}
