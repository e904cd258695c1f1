//! Lists and explains the kinds of targets, stores and notifications that are built in or loaded from recipes, offline.

use api::v1::TestNotificationRequest;
use clap::{Subcommand, builder::PossibleValuesParser};
use document::{NotificationTest, kind::Kind};
use provider_sdk::{notify, params::ParamError, store, target};

use super::{non_empty, resource, store_scan};
use crate::{
    app::App,
    exit::{CommandError, CommandResult, ExitKind},
    output::TableRow,
    show::kind::{KindDetails, NotifierRow},
};

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    #[command(flatten)]
    Resource(resource::ResourceCommand),
    /// List a store's secrets with their age and copies, and test which ones Revolve could rotate
    Scan(Box<store_scan::ScanArgs>),
    /// Print YAML that replaces the static roles of a Vault database engine
    StaticRoles(store_scan::static_roles::StaticRolesArgs),
    /// List the kinds of stores
    Kinds,
    /// Show the parameters of one kind, with example YAML
    Explain {
        /// A kind from `revolve store kinds`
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
        NotificationCommand::Kinds => {
            list_kinds(app, &Vec::from_iter(notification_kinds().into_iter().map(NotifierRow)))
        }
        NotificationCommand::Explain { kind } => explain_kind(app, notify::find_notifier_kind(&kind)),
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
        StoreCommand::Scan(args) => store_scan::run(app, &args).await,
        StoreCommand::StaticRoles(args) => store_scan::static_roles::run(app, &args).await,
        StoreCommand::Kinds => list_kinds(app, &store_kinds()),
        StoreCommand::Explain { kind } => explain_kind(app, store::find_store_kind(&kind)),
    }
}

pub fn target_kinds() -> Vec<KindDetails> {
    target::target_kinds().into_iter().map(KindDetails::from).collect()
}

pub fn store_kinds() -> Vec<KindDetails> {
    store::store_kinds().into_iter().map(KindDetails::from).collect()
}

pub fn notification_kinds() -> Vec<KindDetails> {
    notify::notifier_kinds().into_iter().map(KindDetails::from).collect()
}

pub fn kind_name_parser(kinds: &[KindDetails]) -> PossibleValuesParser {
    PossibleValuesParser::new(kinds.iter().map(|details| details.kind.name))
}

pub fn list_kinds(app: &App, kinds: &[impl TableRow]) -> CommandResult {
    app.output.print_list(kinds)?;
    if provider_sdk::is_slim_build() {
        app.output.print_note(&format!(
            "this slim build leaves some kinds out; {}",
            provider_sdk::FULL_BUILD_ADVICE
        ));
    }
    Ok(ExitKind::Done)
}

pub fn explain_kind(app: &App, found: Result<impl Into<KindDetails>, ParamError>) -> CommandResult {
    let kind = found.map_err(|error| CommandError::usage(error.to_string(), ""))?;
    app.output.print_view(&kind.into())?;
    Ok(ExitKind::Done)
}
