//! Generates one subcommand per resource kind. Each has `list`, `get` and `remove`, and some have extra verbs.

use api::resource::Kind;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand, error::ErrorKind};

use super::{check, consumer, identity, kind, policy, resource, schedule, template};
use crate::{app::App, exit::CommandResult};

/// Display order offset that lists `consumer` and `notification` after `rotation` in the help. `rotation` is the next
/// command after the resource kinds, and belongs next to `schedule`.
const AFTER_ROTATION_OFFSET: usize = 5;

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

/// Kinds that appear only in the footer of the root help, so that it fits on one screen.
const HIDDEN_KINDS: [Kind; 4] = [Kind::LeaseTemplate, Kind::Policy, Kind::SignIn, Kind::Freeze];

impl Subcommand for ResourceKindCommand {
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
    fn augment_subcommands(command: Command) -> Command {
        let extended = ExtendedKindCommand::augment_subcommands(Command::new("special"));
        Kind::ALL.into_iter().fold(command, |command, kind| {
            let common = || {
                let noun = Command::new(kind.as_str()).subcommand_required(true).arg_required_else_help(true);
                resource::ResourceCommand::augment_subcommands(noun)
            };
            let noun = extended.find_subcommand(kind.as_str()).cloned().unwrap_or_else(common);
            let last = command.get_subcommands().last().map_or(0, Command::get_display_order);
            let order = match kind {
                Kind::Consumer => Some(last + AFTER_ROTATION_OFFSET),
                Kind::Notification => Some(last),
                _ => None,
            };
            let noun = noun.about(kind.about()).long_about(None).display_order(order);
            command.subcommand(noun.hide(HIDDEN_KINDS.contains(&kind)))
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

fn parse_kind(name: &str) -> Option<Kind> {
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
