//! `revolve lease`: issues, renews and ends temporary logins.

use clap::Subcommand;
use document::{Lease, LeaseIssued, LeaseRenewed, Span};
use revolve_client::v1::{EndLeasesRequest, IssueLeaseRequest, ListLeasesRequest, RenewLeaseRequest};

use super::{non_empty, note_if_truncated};
use crate::{
    app::App,
    exit::{CommandResult, ExitKind},
    query::single_match,
};

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Create a temporary login and show it once
    Issue(IssueLeaseArgs),
    /// Extend a lease, provided that it could still be issued now
    Renew {
        /// Lease id, such as lease-7
        #[arg(value_parser = non_empty())]
        id: String,
        /// Lifetime from now [default: the template's maximum]
        #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
        ttl: Option<Span>,
    },
    /// Revoke a lease, or all leases that match the filters
    #[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
    End {
        /// Lease id
        #[arg(group = "which", value_parser = non_empty())]
        id: Option<String>,
        /// Leases of this task
        #[arg(long, group = "which", value_parser = non_empty())]
        task: Option<String>,
        /// Only this step of the task
        #[arg(long, requires = "task", value_parser = non_empty())]
        step: Option<String>,
        /// Leases of this identity
        #[arg(long, group = "which", value_parser = non_empty())]
        identity: Option<String>,
        /// Reason, for the audit log
        #[arg(long, default_value = "done", value_parser = non_empty())]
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
    /// Show a lease, without its password
    Get {
        /// Lease id, such as lease-7
        #[arg(value_parser = non_empty())]
        id: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct IssueLeaseArgs {
    /// Target name
    #[arg(long, value_parser = non_empty())]
    target: String,
    /// Role at the target, as named in a template
    #[arg(long, value_parser = non_empty())]
    role: String,
    /// Task that the lease belongs to; the lease ends with it
    #[arg(long, value_parser = non_empty())]
    task: String,
    #[command(flatten)]
    options: LeaseOptions,
}

/// Optional flags of a lease request.
#[derive(Debug, clap::Args)]
pub struct LeaseOptions {
    /// Identity that holds the lease [default: your token's]
    #[arg(long, value_parser = non_empty())]
    pub identity: Option<String>,
    /// Step of the task that the lease belongs to; the lease ends with it
    #[arg(long, value_parser = non_empty())]
    pub step: Option<String>,
    /// Lifetime [default: the template's maximum]
    #[arg(long, value_name = "SPAN", value_parser = Span::parse_nonzero)]
    pub ttl: Option<Span>,
}

impl LeaseOptions {
    pub fn into_request(self, target: String, role: String, task: String) -> IssueLeaseRequest {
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

pub async fn run(app: &App, verb: LeaseCommand) -> CommandResult {
    let client = app.client()?;
    match verb {
        LeaseCommand::Issue(IssueLeaseArgs { target, role, task, options }) => {
            let issued = client.issue_lease(options.into_request(target, role, task)).await?;
            for warning in &issued.warnings {
                app.output.print_note(&format!("warning: {warning}"));
            }
            app.output.print_note("this login is shown once, now; it ends by itself");
            app.output.print_view(&LeaseIssued::from(issued))?;
        }
        LeaseCommand::Renew { id, ttl } => {
            let request = RenewLeaseRequest { id, ttl_ms: ttl.unwrap_or_default().0 };
            app.output.print_view(&LeaseRenewed::from(&client.renew_lease(request).await?))?;
        }
        LeaseCommand::End { id, task, step, identity, reason } => {
            let request = EndLeasesRequest {
                id: id.unwrap_or_default(),
                task: task.unwrap_or_default(),
                step: step.unwrap_or_default(),
                identity: identity.unwrap_or_default(),
                reason,
            };
            client.end_leases(request).await?;
            app.output.print_note("they are ending; see `revolve lease list`");
        }
        LeaseCommand::List { open, limit } => {
            let request = ListLeasesRequest { open_only: open, limit, ..Default::default() };
            let page = client.list_leases(request).await?;
            app.output.print_list(&page.leases.iter().map(Lease::from).collect::<Vec<_>>())?;
            note_if_truncated(app, &page.next_page_token);
        }
        LeaseCommand::Get { id } => {
            let mut request = ListLeasesRequest::default();
            let lease = loop {
                let page = client.list_leases(request.clone()).await?;
                let found = page.leases.iter().find(|lease| lease.id == id).map(Lease::from);
                if found.is_some() || page.next_page_token.is_empty() {
                    break found;
                }
                request.page_token = page.next_page_token;
            };
            app.output.print_item(&single_match("lease", &id, lease)?)?;
        }
    }
    Ok(ExitKind::Done)
}
