//! Lists and explains the kinds of targets, stores and notifications that are built into this binary, offline.

use api::{document::NotificationTest, resource::Kind, v1::TestNotificationRequest};
use clap::{Subcommand, builder::PossibleValuesParser};
use provider_sdk::params::KindDescription;

use super::{non_empty, resource};
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    show::kind::{KindDetails, KindRow},
};

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// List the kinds of stores
    Kinds,
    /// Show the parameters of one kind, with example YAML
    Explain {
        /// The kind
        #[arg(value_parser = kind_name_parser(&store_kinds()))]
        kind: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum NotificationCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// Send a test message and show the server's response; exit 2 if it is not delivered
    Test {
        /// Notification name
        #[arg(value_parser = non_empty())]
        name: String,
    },
    /// List the kinds of notifications
    Kinds,
    /// Show the parameters of one kind, with example YAML
    Explain {
        /// The kind
        #[arg(value_parser = kind_name_parser(&notification_kinds()))]
        kind: String,
    },
}

pub async fn run_notification(app: &App, verb: NotificationCommand) -> CommandResult {
    match verb {
        NotificationCommand::Resource(verb) => resource::run(app, Kind::Notification, verb).await,
        NotificationCommand::Test { name } => send_test_notification(app, name).await,
        NotificationCommand::Kinds => list_kinds(app, &notification_kinds()),
        NotificationCommand::Explain { kind } => {
            explain_kind(app, Kind::Notification, &notification_kinds(), &kind)
        }
    }
}

async fn send_test_notification(app: &App, name: String) -> CommandResult {
    let result =
        NotificationTest::from(&app.client()?.test_notification(TestNotificationRequest { name }).await?);
    app.output.print_view(&result)?;
    Ok(if result.delivered { ExitKind::Done } else { ExitKind::Attention })
}

pub async fn run_store(app: &App, verb: StoreCommand) -> CommandResult {
    match verb {
        StoreCommand::Resource(verb) => resource::run(app, Kind::Store, verb).await,
        StoreCommand::Kinds => list_kinds(app, &store_kinds()),
        StoreCommand::Explain { kind } => explain_kind(app, Kind::Store, &store_kinds(), &kind),
    }
}

pub fn target_kinds() -> Vec<&'static KindDescription> {
    provider_sdk::target::target_kinds().iter().map(|kind| kind.description()).collect()
}

pub fn store_kinds() -> Vec<&'static KindDescription> {
    provider_sdk::store::store_kinds().iter().map(|kind| kind.description()).collect()
}

pub fn notification_kinds() -> Vec<&'static KindDescription> {
    provider_sdk::notify::notifier_kinds().iter().map(|kind| kind.description()).collect()
}

pub fn kind_name_parser(kinds: &[&'static KindDescription]) -> PossibleValuesParser {
    PossibleValuesParser::new(kinds.iter().map(|kind| kind.name))
}

pub fn list_kinds(app: &App, kinds: &[&'static KindDescription]) -> CommandResult {
    app.output.print_list(&kinds.iter().map(|kind| KindRow(kind)).collect::<Vec<_>>())?;
    Ok(ExitKind::Done)
}

pub fn explain_kind(
    app: &App,
    resource_kind: Kind,
    kinds: &[&'static KindDescription],
    name: &str,
) -> CommandResult {
    let kind = kinds.iter().find(|kind| kind.name == name);
    let kind = kind.ok_or_else(|| {
        CommandError::usage(
            format!("there is no {resource_kind} of kind `{name}`"),
            format!("see `revolve {resource_kind} kinds`"),
        )
    })?;
    app.output.print_view(&KindDetails { of: resource_kind, kind })?;
    Ok(ExitKind::Done)
}
