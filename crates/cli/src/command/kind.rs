//! Lists and explains the kinds of targets, stores and notifications that are built into this binary, offline.

use api::{document::NotificationTest, resource::Kind, v1::TestNotificationRequest};
use clap::{Subcommand, builder::PossibleValuesParser};
use provider_sdk::params::Description;

use super::{resource, text};
use crate::{
    app::App,
    exit::{CommandError, Exit, Outcome},
    show::kind::{KindDetails, Row},
};

#[derive(Debug, Subcommand)]
pub enum Store {
    #[command(flatten)]
    Resource(resource::Verb),
    /// List the kinds of stores
    Kinds,
    /// Show a kind's parameters and an example
    Explain {
        /// The kind
        #[arg(value_parser = names(&stores()))]
        kind: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum Notification {
    #[command(flatten)]
    Resource(resource::Verb),
    /// Send a test message and show the server's response; exit 2 if it is not delivered
    Test {
        /// Notification name
        #[arg(value_parser = text())]
        name: String,
    },
    /// List the kinds of notifications
    Kinds,
    /// Show a kind's parameters and an example
    Explain {
        /// The kind
        #[arg(value_parser = names(&notifications()))]
        kind: String,
    },
}

pub async fn notification(app: &App, verb: Notification) -> Outcome {
    match verb {
        Notification::Resource(verb) => resource::run(app, Kind::Notification, verb).await,
        Notification::Test { name } => test(app, name).await,
        Notification::Kinds => list(app, &notifications()),
        Notification::Explain { kind } => explain(app, Kind::Notification, &notifications(), &kind),
    }
}

async fn test(app: &App, name: String) -> Outcome {
    let result =
        NotificationTest::from(&app.client()?.test_notification(TestNotificationRequest { name }).await?);
    app.output.screen(&result)?;
    Ok(if result.delivered { Exit::Done } else { Exit::Attention })
}

pub async fn store(app: &App, verb: Store) -> Outcome {
    match verb {
        Store::Resource(verb) => resource::run(app, Kind::Store, verb).await,
        Store::Kinds => list(app, &stores()),
        Store::Explain { kind } => explain(app, Kind::Store, &stores(), &kind),
    }
}

pub fn targets() -> Vec<&'static Description> {
    provider_sdk::target::kinds().iter().map(|kind| kind.description()).collect()
}

pub fn stores() -> Vec<&'static Description> {
    provider_sdk::store::kinds().iter().map(|kind| kind.description()).collect()
}

pub fn notifications() -> Vec<&'static Description> {
    provider_sdk::notify::kinds().iter().map(|kind| kind.description()).collect()
}

pub fn names(kinds: &[&'static Description]) -> PossibleValuesParser {
    PossibleValuesParser::new(kinds.iter().map(|kind| kind.name))
}

pub fn list(app: &App, kinds: &[&'static Description]) -> Outcome {
    app.output.list(&kinds.iter().map(|kind| Row(kind)).collect::<Vec<_>>())?;
    Ok(Exit::Done)
}

pub fn explain(app: &App, resource_kind: Kind, kinds: &[&'static Description], name: &str) -> Outcome {
    let kind = kinds.iter().find(|kind| kind.name == name);
    let kind = kind.ok_or_else(|| {
        CommandError::usage(
            format!("there is no {resource_kind} of kind `{name}`"),
            format!("see `revolve {resource_kind} kinds`"),
        )
    })?;
    app.output.screen(&KindDetails { of: resource_kind, kind })?;
    Ok(Exit::Done)
}
