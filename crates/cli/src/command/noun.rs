//! Generates one subcommand per resource kind. Each has `list`, `get` and `remove`, and some have extra verbs.

use api::resource::Kind;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand, error::ErrorKind};

use super::{check, consumer, identity, kind, policy, resource, schedule, template};
use crate::{app::App, exit::Outcome};

/// Display order offset that lists `consumer` and `notification` after `rotation` in the help. `rotation` is the next
/// command after the resource kinds, and belongs next to `schedule`.
const BEHIND_ROTATION: usize = 5;

/// A resource kind and the verb to run on it.
#[derive(Debug)]
pub enum Noun {
    Plain(Kind, resource::Verb),
    Special(Special),
}

/// Resource kinds that have extra verbs.
#[derive(Debug, Subcommand)]
pub enum Special {
    #[command(subcommand)]
    Identity(identity::Verb),
    #[command(subcommand)]
    Target(check::Target),
    #[command(subcommand)]
    Store(kind::Store),
    #[command(subcommand)]
    Credential(check::Credential),
    #[command(subcommand)]
    Schedule(schedule::Verb),
    #[command(subcommand)]
    Consumer(consumer::Verb),
    #[command(subcommand)]
    Notification(kind::Notification),
    #[command(subcommand)]
    Policy(policy::Verb),
    #[command(subcommand)]
    Template(template::Verb),
}

/// Kinds that appear only in the footer of the root help, so that it fits on one screen.
const HIDDEN: [Kind; 4] = [Kind::LeaseTemplate, Kind::Policy, Kind::SignIn, Kind::Freeze];

impl Subcommand for Noun {
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
    fn augment_subcommands(command: Command) -> Command {
        let special = Special::augment_subcommands(Command::new("special"));
        Kind::ALL.into_iter().fold(command, |command, kind| {
            let plain = || {
                let noun = Command::new(kind.as_str()).subcommand_required(true).arg_required_else_help(true);
                resource::Verb::augment_subcommands(noun)
            };
            let noun = special.find_subcommand(kind.as_str()).cloned().unwrap_or_else(plain);
            let last = command.get_subcommands().last().map_or(0, Command::get_display_order);
            let order = match kind {
                Kind::Consumer => Some(last + BEHIND_ROTATION),
                Kind::Notification => Some(last),
                _ => None,
            };
            let noun = noun.about(kind.about()).long_about(None).display_order(order);
            command.subcommand(noun.hide(HIDDEN.contains(&kind)))
        })
    }

    fn augment_subcommands_for_update(command: Command) -> Command {
        Self::augment_subcommands(command)
    }

    fn has_subcommand(name: &str) -> bool {
        kind_of(name).is_some()
    }
}

impl FromArgMatches for Noun {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        if matches.subcommand_name().is_some_and(Special::has_subcommand) {
            return Special::from_arg_matches(matches).map(Self::Special);
        }
        let found = matches.subcommand().and_then(|(name, verb)| Some((kind_of(name)?, verb)));
        let (kind, verb) = found.ok_or_else(|| clap::Error::new(ErrorKind::InvalidSubcommand))?;
        Ok(Self::Plain(kind, resource::Verb::from_arg_matches(verb)?))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn kind_of(name: &str) -> Option<Kind> {
    Kind::ALL.into_iter().find(|kind| kind.as_str() == name)
}

pub async fn run(app: &App, noun: Noun) -> Outcome {
    match noun {
        Noun::Plain(kind, verb) => resource::run(app, kind, verb).await,
        Noun::Special(Special::Identity(verb)) => identity::run(app, verb).await,
        Noun::Special(Special::Template(verb)) => template::run(app, verb).await,
        Noun::Special(Special::Policy(verb)) => policy::run(app, verb).await,
        Noun::Special(Special::Target(verb)) => check::target(app, verb).await,
        Noun::Special(Special::Store(verb)) => kind::store(app, verb).await,
        Noun::Special(Special::Credential(verb)) => check::credential(app, verb).await,
        Noun::Special(Special::Schedule(verb)) => schedule::run(app, verb).await,
        Noun::Special(Special::Consumer(verb)) => consumer::run(app, verb).await,
        Noun::Special(Special::Notification(verb)) => kind::notification(app, verb).await,
    }
}
