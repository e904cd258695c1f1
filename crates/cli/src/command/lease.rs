//! `revolve lease`: issues, renews and ends temporary logins.

use api::document::{Lease, LeaseIssued, LeaseRenewed, Span};
use clap::Subcommand;
use client::v1::{EndLeasesRequest, IssueLeaseRequest, ListLeasesRequest, RenewLeaseRequest};

use super::{note_older, text};
use crate::{
    app::App,
    exit::{Exit, Outcome},
};

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a temporary login and show it once
    Issue(Issue),
    /// Extend a lease, provided that it could still be issued now
    Renew {
        /// Lease id, such as lease-7
        #[arg(value_parser = text())]
        id: String,
        /// Lifetime from now [default: the template's maximum]
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        ttl: Option<Span>,
    },
    /// End the leases that match all filters
    #[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
    End {
        /// Lease id
        #[arg(group = "which", value_parser = text())]
        id: Option<String>,
        /// Leases of this task
        #[arg(long, group = "which", value_parser = text())]
        task: Option<String>,
        /// Only this step of the task
        #[arg(long, requires = "task", value_parser = text())]
        step: Option<String>,
        /// Leases of this identity
        #[arg(long, group = "which", value_parser = text())]
        identity: Option<String>,
        /// Reason, for the audit log
        #[arg(long, default_value = "done", value_parser = text())]
        reason: String,
    },
    /// List leases, newest first
    List {
        /// Only leases that have not ended
        #[arg(long)]
        open: bool,
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100)]
        limit: u32,
    },
}

#[derive(Debug, clap::Args)]
pub struct Issue {
    /// Target name
    #[arg(long, value_parser = text())]
    target: String,
    /// Role at the target, as named in a template
    #[arg(long, value_parser = text())]
    role: String,
    /// Task that the lease ends with
    #[arg(long, value_parser = text())]
    task: String,
    #[command(flatten)]
    wanted: LeaseOptions,
}

/// Optional flags of a lease request.
#[derive(Debug, clap::Args)]
pub struct LeaseOptions {
    /// Identity that holds the lease [default: your token's]
    #[arg(long, value_parser = text())]
    pub identity: Option<String>,
    /// Task step that the lease ends with
    #[arg(long, value_parser = text())]
    pub step: Option<String>,
    /// Lifetime [default: the template's maximum]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    pub ttl: Option<Span>,
}

impl LeaseOptions {
    pub fn request(self, target: String, role: String, task: String) -> IssueLeaseRequest {
        IssueLeaseRequest {
            identity: self.identity.unwrap_or_default(),
            target,
            role,
            task,
            step: self.step.unwrap_or_default(),
            ttl_ms: self.ttl.unwrap_or_default().0,
        }
    }
}

pub async fn run(app: &App, verb: Verb) -> Outcome {
    let client = app.client()?;
    match verb {
        Verb::Issue(Issue { target, role, task, wanted: options }) => {
            let issued = client.issue_lease(options.request(target, role, task)).await?;
            app.output.note("this login is shown once, now; it ends by itself");
            app.output.screen(&LeaseIssued::from(issued))?;
        }
        Verb::Renew { id, ttl } => {
            let request = RenewLeaseRequest { id, ttl_ms: ttl.unwrap_or_default().0 };
            app.output.screen(&LeaseRenewed::from(&client.renew_lease(request).await?))?;
        }
        Verb::End { id, task, step, identity, reason } => {
            let request = EndLeasesRequest {
                id: id.unwrap_or_default(),
                task: task.unwrap_or_default(),
                step: step.unwrap_or_default(),
                identity: identity.unwrap_or_default(),
                reason,
            };
            client.end_leases(request).await?;
            app.output.note("they are ending; see `revolve lease list`");
        }
        Verb::List { open, limit } => {
            let request = ListLeasesRequest { open_only: open, limit, ..Default::default() };
            let found = client.list_leases(request).await?;
            app.output.list(&found.leases.iter().map(Lease::from).collect::<Vec<_>>())?;
            note_older(app, &found.next_page_token);
        }
    }
    Ok(Exit::Done)
}
