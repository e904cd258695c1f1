//! Generates one subcommand per resource kind. Each has `list`, `get` and `delete`, and some have extra verbs.

use clap::{ArgMatches, Command, FromArgMatches, Subcommand, error::ErrorKind};
use document::kind::Kind;

use super::{check, consumer, identity, kind, policy, resource, schedule, template};
use crate::{app::App, exit::CommandResult};

/// A resource kind and the verb to run on it.
#[derive(Debug)]
pub enum ResourceKindCommand {
    Common(Kind, resource::ResourceCommand),
    Extended(ExtendedKindCommand),
}

/// Resource kinds that have extra verbs.
#[derive(Debug, Subcommand)]
pub enum ExtendedKindCommand {
    #[command(subcommand)]
    Identity(identity::IdentityCommand),
    #[command(subcommand)]
    Target(check::TargetCommand),
    #[command(subcommand)]
    Store(kind::StoreCommand),
    #[command(subcommand)]
    Credential(check::CredentialCommand),
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    #[command(subcommand)]
    Consumer(consumer::ConsumerCommand),
    #[command(subcommand)]
    Notification(kind::NotificationCommand),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    #[command(subcommand)]
    Template(template::TemplateCommand),
}

impl Subcommand for ResourceKindCommand {
    fn augment_subcommands(command: Command) -> Command {
        let extended = ExtendedKindCommand::augment_subcommands(Command::new("special"));
        Kind::ALL.into_iter().fold(command, |command, kind| {
            let common = || {
                let noun = Command::new(kind.as_str()).subcommand_required(true).arg_required_else_help(true);
                resource::ResourceCommand::augment_subcommands(noun)
            };
            let noun = extended.find_subcommand(kind.as_str()).cloned().unwrap_or_else(common);
            command.subcommand(name_kind_in_verbs(noun.about(kind.about()).long_about(None), kind))
        })
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        parse_kind(name).is_some()
    }
}

impl FromArgMatches for ResourceKindCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        if matches.subcommand_name().is_some_and(ExtendedKindCommand::has_subcommand) {
            return ExtendedKindCommand::from_arg_matches(matches).map(Self::Extended);
        }
        let subcommand = matches.subcommand().and_then(|(name, verb)| Some((parse_kind(name)?, verb)));
        let (kind, verb) = subcommand.ok_or_else(|| clap::Error::new(ErrorKind::InvalidSubcommand))?;
        Ok(Self::Common(kind, resource::ResourceCommand::from_arg_matches(verb)?))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Replaces "resource" in the descriptions of the common verbs.
fn name_kind_in_verbs(noun: Command, kind: Kind) -> Command {
    noun.mut_subcommands(|verb| match verb.get_name() {
        "list" => verb.about(format!("List {}, optionally filtered", kind.plural())),
        "get" => verb.about(format!("Show one {kind} with its status")),
        "delete" => verb.about(format!("Delete one {kind}, unless another resource depends on it")),
        _ => verb,
    })
}

pub fn parse_kind(name: &str) -> Option<Kind> {
    Kind::ALL.into_iter().find(|kind| kind.as_str() == name)
}

pub async fn run(app: &App, noun: ResourceKindCommand) -> CommandResult {
    match noun {
        ResourceKindCommand::Common(kind, verb) => resource::run(app, kind, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Identity(verb)) => identity::run(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Template(verb)) => template::run(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Policy(verb)) => policy::run(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Target(verb)) => {
            check::run_target(app, verb).await
        }
        ResourceKindCommand::Extended(ExtendedKindCommand::Store(verb)) => kind::run_store(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Credential(verb)) => {
            check::run_credential(app, verb).await
        }
        ResourceKindCommand::Extended(ExtendedKindCommand::Schedule(verb)) => schedule::run(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Consumer(verb)) => consumer::run(app, verb).await,
        ResourceKindCommand::Extended(ExtendedKindCommand::Notification(verb)) => {
            kind::run_notification(app, verb).await
        }
    }
}
