//! `revolve target` and `revolve credential`: the common resource verbs, and checks against the target.

use api::{
    document::{Obstacle, Place},
    resource::Kind,
    v1::{self, CheckRequest, ForgetOldServersRequest, ReleaseCredentialRequest},
};
use clap::Subcommand;

use super::{exam, import, kind, resource, split, text};
use crate::{
    app::App,
    confirm::confirm,
    exit::{Exit, Outcome},
    output::Screen as _,
};

#[derive(Debug, Subcommand)]
pub enum Target {
    #[command(flatten)]
    Resource(resource::Verb),
    /// Check that a target is ready for rotations and break-glass; exit 2 if not
    Check {
        /// Target name
        #[arg(value_parser = text())]
        name: String,
        /// List only its places: the servers, accounts or addresses that accept its logins
        #[arg(long)]
        places: bool,
    },
    /// Stop revoking logins on the servers that a target used before its address changed
    ForgetOldServers {
        /// Target name
        #[arg(value_parser = text())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Run the conformance test on a target, without a cluster; exit 2 on failure
    Test(exam::Args),
    /// List the kinds of targets
    Kinds,
    /// Show a kind's parameters and an example
    Explain {
        /// The kind
        #[arg(value_parser = kind::names(&kind::targets()))]
        kind: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum Credential {
    #[command(flatten)]
    Resource(resource::Verb),
    /// Test the current login and readiness for the next rotation; exit 2 on problems
    Check {
        /// Credential name
        #[arg(value_parser = text())]
        name: String,
    },
    /// List a target's logins, or print YAML that adopts them
    Import(import::Args),
    /// Give each consumer of a shared login its own, then revoke the shared one
    Split(split::Args),
    /// Stop managing a credential and leave its login working; run `secret get` first
    Release {
        /// Credential name
        #[arg(value_parser = text())]
        name: String,
        /// Reason, for the audit log
        #[arg(long, value_parser = text())]
        reason: String,
        /// Skip confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Copy)]
enum Shows {
    Everything,
    PlacesAlone,
}

pub async fn target(app: &App, verb: Target) -> Outcome {
    match verb {
        Target::Resource(verb) => resource::run(app, Kind::Target, verb).await,
        Target::Check { name, places } => {
            let view = if places { Shows::PlacesAlone } else { Shows::Everything };
            check(app, Kind::Target, name, view).await
        }
        Target::ForgetOldServers { name, reason, yes } => {
            let question = format!(
                "forgetting the old servers of target `{name}` (logins that still work there are not ended)"
            );
            confirm(&app.output, yes, &question, &name)?;
            app.client()?.forget_old_servers(ForgetOldServersRequest { name: name.clone(), reason }).await?;
            app.output.note(&format!("target `{name}` has no old servers any more"));
            Ok(Exit::Done)
        }
        Target::Test(args) => exam::run(app, args).await,
        Target::Kinds => kind::list(app, &kind::targets()),
        Target::Explain { kind } => kind::explain(app, Kind::Target, &kind::targets(), &kind),
    }
}

pub async fn credential(app: &App, verb: Credential) -> Outcome {
    match verb {
        Credential::Resource(verb) => resource::run(app, Kind::Credential, verb).await,
        Credential::Check { name } => check(app, Kind::Credential, name, Shows::Everything).await,
        Credential::Import(args) => import::run(app, args).await,
        Credential::Split(args) => split::run(app, args).await,
        Credential::Release { name, reason, yes } => {
            let question = format!(
                "releasing credential `{name}` (its schedule and stored password are deleted; the login keeps working)"
            );
            confirm(&app.output, yes, &question, &name)?;
            let request = ReleaseCredentialRequest { name: name.clone(), reason };
            app.client()?.release_credential(request).await?;
            app.output.note(&format!("credential `{name}` is released: its login works as before"));
            Ok(Exit::Done)
        }
    }
}

async fn check(app: &App, kind: Kind, name: String, view: Shows) -> Outcome {
    let request = CheckRequest { kind: v1::ResourceKind::from(kind).into(), name: name.clone() };
    let response = app.client()?.check(request).await?;
    let issues: Vec<Obstacle> = response.obstacles.iter().map(Obstacle::from).collect();
    let places: Vec<Place> = response.places.iter().map(Place::from).collect();
    if let Shows::PlacesAlone = view {
        app.output.list(&places)?;
        return Ok(Exit::Done);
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
        (false, _) => issues.iter().map(|it| it.screen(&app.output)).collect(),
    };
    if !places.is_empty() {
        text.push('\n');
        text.push_str(&app.output.table(&places));
    }
    app.output.text(&issues, &text)?;
    Ok(if issues.iter().any(Obstacle::is_in_the_way) { Exit::Attention } else { Exit::Done })
}
