//! `revolve leak`: finds out what a leaked value belongs to, revokes it, and shows the incident.

mod check;
mod input;
mod revoke;
mod rules;
mod unmanaged;

use std::collections::BTreeSet;

use api::v1::{GetLeakRequest, ListLeaksRequest};
use clap::{
    Subcommand,
    error::{ContextKind, ErrorKind},
};
use revolve_client::Client;

use super::revocation::remaining_access;
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::Output,
    show::leak::LeakView,
};

#[derive(Debug, Subcommand)]
pub enum LeakCommand {
    /// Show what leaked values belong to; exit 2 if one may still work
    Check(input::InputArgs),
    /// Revoke and replace exactly the leaked values, and follow their consumers
    Revoke(revoke::RevokeLeaksArgs),
    /// List the reported leaks, newest first
    List {
        /// Maximum number to show
        #[arg(short = 'n', long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
    /// Show a reported leak and its timeline
    Get {
        /// Leak id, such as leak-3
        id: String,
    },
    /// Print the rules with which a secret scanner finds Revolve's values
    Rules(rules::RulesArgs),
}

pub async fn run(app: &App, verb: LeakCommand) -> CommandResult {
    match verb {
        LeakCommand::Check(input) => check::run(app, &input).await,
        LeakCommand::Revoke(args) => revoke::run(app, &args).await,
        LeakCommand::List { limit } => list(app, limit).await,
        LeakCommand::Get { id } => {
            check_leak_id(&id)?;
            let client = app.client()?;
            let mut leak = fetch_leak(&client, id).await?;
            remaining_access::add_to_leaks(&app.output, &client, std::slice::from_mut(&mut leak)).await;
            app.output.print_view(&leak)?;
            note_surviving_sessions(&app.output, &client, &[leak]).await;
            Ok(ExitKind::Done)
        }
        LeakCommand::Rules(args) => rules::run(&args),
    }
}

/// Replaces a usage error of `revolve leak` that would quote an argument, which may be the leaked value.
pub fn redact_usage_error(error: &clap::Error) -> Option<CommandError> {
    if !std::env::args_os().any(|argument| argument == "leak") {
        return None;
    }
    let message = if matches!(error.kind(), ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand) {
        let similar = error.get(ContextKind::SuggestedArg).or(error.get(ContextKind::SuggestedSubcommand));
        let similar = similar.map(|name| format!("; a similar one is `{name}`")).unwrap_or_default();
        format!("unexpected argument (not shown, in case it is a secret){similar}")
    } else {
        error.get(ContextKind::InvalidValue)?;
        let choices =
            error.get(ContextKind::ValidValue).map(ToString::to_string).filter(|list| !list.is_empty());
        let choices = choices.map(|list| format!("; choose one of {list}")).unwrap_or_default();
        format!("invalid or missing value for `{}`{choices}", error.get(ContextKind::InvalidArg)?)
    };
    Some(CommandError::usage(message, format!("see `--help`; {}", input::ARGUMENT_HINT)))
}

async fn list(app: &App, limit: u32) -> CommandResult {
    let (client, mut leaks) = (app.client()?, Vec::new());
    let mut request = ListLeaksRequest { limit, page_token: String::new() };
    loop {
        let page = client.list_leaks(request.clone()).await?;
        request.limit = request.limit.saturating_sub(page.leaks.len().try_into().unwrap_or(u32::MAX));
        request.page_token = page.next_page_token;
        leaks.extend(page.leaks.into_iter().map(LeakView::from));
        if request.limit == 0 || request.page_token.is_empty() {
            remaining_access::add_to_leaks(&app.output, &client, &mut leaks).await;
            app.output.print_list(&leaks)?;
            super::note_if_truncated(app, &request.page_token);
            return Ok(ExitKind::Done);
        }
    }
}

/// An incident closes when its value is refused, although access that it has given may remain.
async fn note_surviving_sessions(output: &Output, client: &Client, leaks: &[LeakView]) {
    let secrets =
        leaks.iter().filter(|leak| leak.0.refused_at_ms > 0).filter_map(|leak| leak.0.secret.as_ref());
    let targets: BTreeSet<String> = secrets.map(|secret| secret.target.clone()).collect();
    for name in targets {
        if !name.is_empty() {
            remaining_access::note_after_leak(output, client, &name).await;
        }
    }
}

fn check_leak_id(id: &str) -> Result<(), CommandError> {
    // Anything else may be the leaked value, so it is neither sent nor quoted.
    if id.strip_prefix("leak-").is_none_or(|number| number.parse::<u64>().is_err()) {
        let next = "see `revolve leak list`; to look up a value, run `revolve leak check`";
        return Err(CommandError::usage("the argument is not a leak id, such as leak-3", next));
    }
    Ok(())
}

async fn fetch_leak(client: &Client, id: String) -> Result<LeakView, CommandError> {
    let leak = client.get_leak(GetLeakRequest { id }).await?.leak;
    leak.map(LeakView::from)
        .ok_or_else(|| CommandError::failed("the response has no leak", "check the server's log"))
}
