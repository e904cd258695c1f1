//! `revolve target` and `revolve credential`: the common resource verbs, and checks against the target.

use api::v1::{self, CheckRequest, ForgetOldServersRequest, ReleaseCredentialRequest};
use clap::Subcommand;
use document::{Obstacle, Place, kind::Kind};

use super::{import, kind, non_empty, resource, split};
use crate::{
    app::App,
    command::target_test,
    confirm::confirm,
    exit::{CommandResult, ExitKind},
    output::TextView as _,
};

#[derive(Debug, Subcommand)]
pub enum TargetCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Check that a target is ready for rotations and break-glass; exit 2 if not
    Check {
        /// Target name
        #[arg(value_parser = non_empty())]
        name: String,
        /// List only the servers, accounts or addresses that accept its logins
        #[arg(long)]
        places: bool,
    },
    /// Stop revoking logins on the servers that a target used before its address changed
    ForgetOldServers {
        /// Target name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Run the conformance test on a target, without a cluster; exit 2 on failure
    Test(target_test::TargetTestArgs),
    /// List the kinds of targets
    Kinds,
    /// Show the parameters of one kind, with example YAML
    Explain {
        /// A kind from `revolve target kinds`
        kind: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum CredentialCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Test the current login and readiness for the next rotation; exit 2 on problems
    Check {
        /// Credential name
        #[arg(value_parser = non_empty())]
        name: String,
    },
    /// List a target's logins, or print YAML that adopts them
    Import(import::ImportArgs),
    /// Give each consumer of a shared login its own, then revoke the shared one
    Split(split::SplitArgs),
    /// Stop managing a credential and leave its login working; run `secret get` first
    Release {
        /// Credential name
        #[arg(value_parser = non_empty())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = non_empty())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Copy)]
enum CheckView {
    Everything,
    PlacesOnly,
}

pub async fn run_target(app: &App, verb: TargetCommand) -> CommandResult {
    match verb {
        TargetCommand::Resource(verb) => resource::run(app, Kind::Target, verb).await,
        TargetCommand::Check { name, places } => {
            let view = if places { CheckView::PlacesOnly } else { CheckView::Everything };
            check(app, Kind::Target, name, view).await
        }
        TargetCommand::ForgetOldServers { name, reason, yes } => {
            let question = format!(
                "forgetting the old servers of target `{name}` (logins that still work there are not ended)"
            );
            confirm(&app.output, yes, &question, &name)?;
            app.client()?.forget_old_servers(ForgetOldServersRequest { name: name.clone(), reason }).await?;
            app.output.print_note(&format!("target `{name}` has no old servers any more"));
            Ok(ExitKind::Done)
        }
        TargetCommand::Test(args) => target_test::run(app, args).await,
        TargetCommand::Kinds => kind::list_kinds(app, &kind::target_kinds()),
        TargetCommand::Explain { kind } => {
            kind::explain_kind(app, provider_sdk::target::find_target_kind(&kind))
        }
    }
}

pub async fn run_credential(app: &App, verb: CredentialCommand) -> CommandResult {
    match verb {
        CredentialCommand::Resource(verb) => resource::run(app, Kind::Credential, verb).await,
        CredentialCommand::Check { name } => check(app, Kind::Credential, name, CheckView::Everything).await,
        CredentialCommand::Import(args) => import::run(app, args).await,
        CredentialCommand::Split(args) => split::run(app, args).await,
        CredentialCommand::Release { name, reason, yes } => {
            let question = format!(
                "releasing credential `{name}` (its schedule and stored password are deleted, so first save the password with \
                 `revolve secret get {name}`; the login keeps working)"
            );
            confirm(&app.output, yes, &question, &name)?;
            let request = ReleaseCredentialRequest { name: name.clone(), reason };
            app.client()?.release_credential(request).await?;
            app.output.print_note(&format!("credential `{name}` is released: its login was not changed"));
            Ok(ExitKind::Done)
        }
    }
}

async fn check(app: &App, kind: Kind, name: String, view: CheckView) -> CommandResult {
    let request = CheckRequest { kind: v1::ResourceKind::from(kind).into(), name: name.clone() };
    let response = app.client()?.check(request).await?;
    let issues: Vec<Obstacle> = response.obstacles.iter().map(Obstacle::from).collect();
    let places: Vec<Place> = response.places.iter().map(Place::from).collect();
    if let CheckView::PlacesOnly = view {
        app.output.print_list(&places)?;
        return Ok(ExitKind::Done);
    }
    let unreachable = places.iter().filter(|place| place.hindrance.is_some()).count();
    let mut text = match (issues.is_empty(), unreachable) {
        (true, 0) => format!("{kind} `{name}`: nothing is missing\n"),
        (true, _) => {
            format!(
                "{kind} `{name}`: nothing is missing where it answers; {unreachable} of {} places do not\n",
                places.len()
            )
        }
        (false, _) => issues.iter().map(|issue| issue.render_text(&app.output)).collect(),
    };
    if !places.is_empty() {
        text.push('\n');
        text.push_str(&app.output.render_table(&places));
    }
    app.output.print_text(&issues, &text)?;
    Ok(if issues.iter().any(Obstacle::needs_attention) { ExitKind::Attention } else { ExitKind::Done })
}
