use std::collections::BTreeSet;

use clap::FromArgMatches as _;

use super::*;

/// Commands with subcommands that are processes or actions, and so have nothing to list.
const NOT_NOUNS: [&str; 6] = ["agent", "debug", "gate", "operator", "report", "server"];
const HELP_WIDTH: usize = 100;

/// Returns every command below `parent` with its path, parents first.
pub(super) fn descendants<'a>(parent: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    let with_descendants = |command: &'a Command| {
        let path = format!("{path} {}", command.get_name()).trim_start().to_owned();
        let below = descendants(command, &path);
        [(path, command)].into_iter().chain(below)
    };
    parent.get_subcommands().flat_map(with_descendants).collect()
}

/// Returns the examples as the help shows them, without heading and indentation.
pub(super) fn example_text(command: &Command) -> String {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    text.lines().skip(1).flat_map(|line| [&line[2..], "\n"]).collect()
}

/// Splits a line as a shell would, up to a redirection. The examples use only double quotes.
fn shell_words(line: &str) -> Vec<&str> {
    let parts = line.split('"').enumerate();
    let words = parts.flat_map(|(index, part)| match index % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    words.take_while(|word| *word != ">").collect()
}

#[test]
fn every_command_is_visible_and_describes_itself_and_its_arguments() {
    for (path, command) in descendants(&definition(), "") {
        assert!(!command.is_hide_set(), "`{path}` is hidden");
        assert!(command.get_about().is_some(), "`{path}` has no description");
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            assert!(argument.get_help().is_some(), "`{path}`: `{}` has no description", argument.get_id());
        }
    }
}

#[test]
fn every_command_has_examples_that_parse() {
    let mut parser = definition();
    for (path, command) in descendants(&definition(), "") {
        let text = example_text(command);
        assert!(text.lines().all(|line| line.len() + 2 <= HELP_WIDTH), "clap would wrap this:\n{text}");
        let text = text.replace("\\\n", "");
        let examples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(!examples.is_empty(), "add `[{path}]` to catalog/examples.txt");
        let shows_alternative =
            verbs::UNAVAILABLE_VERBS.iter().any(|known| path == format!("{} {}", known.noun, known.verb));
        for example in examples {
            assert!(
                shows_alternative || example.starts_with(&format!("revolve {path}")),
                "{path}: {example}"
            );
            let matches = parser.try_get_matches_from_mut(shell_words(example));
            if let Err(error) = matches.and_then(|matches| Cli::from_arg_matches(&matches)) {
                panic!("{example}\n{error}");
            }
        }
    }
}

#[test]
fn every_entry_of_the_examples_belongs_to_a_command() {
    let paths: BTreeSet<_> = descendants(&definition(), "").into_iter().map(|(path, _)| path).collect();
    for path in help_entries().keys() {
        assert!(paths.contains(*path), "there is no command `{path}`");
    }
}

#[test]
fn the_short_help_fits_on_one_screen() {
    let help = definition().render_help().to_string();
    assert!(help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 80), "{help}");
    assert!(SHORT_HELP_COMMANDS.iter().all(|name| help.contains(&format!("\n  {name} "))), "{help}");
}

#[test]
fn the_full_help_shows_every_command_once_in_a_group() {
    let mut root = definition().help_template(full_help_template(&definition()));
    let help = root.render_help().to_string();
    let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    let mut defined: Vec<_> = root.get_subcommands().map(Command::get_name).collect();
    grouped.sort_unstable();
    defined.sort_unstable();
    assert_eq!(grouped, defined);
    for command in root.get_subcommands() {
        let (name, about) = (command.get_name(), command.get_about().unwrap().to_string());
        let is_its_line = |line: &&str| line.starts_with(&format!("  {name} ")) && line.ends_with(&about);
        let line = help.lines().find(is_its_line).unwrap_or_else(|| panic!("`{name}` is missing:\n{help}"));
        assert!(line.len() <= HELP_WIDTH, "{line}");
    }
}

#[test]
fn every_noun_has_list_get_and_delete() {
    let root = definition();
    let nouns = root.get_subcommands().filter(|command| command.has_subcommands());
    for noun in nouns.filter(|command| !NOT_NOUNS.contains(&command.get_name())) {
        for verb in ["list", "get", "delete"] {
            assert!(noun.find_subcommand(verb).is_some(), "`{} {verb}` is missing", noun.get_name());
        }
    }
}

#[test]
fn an_unavailable_verb_explains_itself_whatever_its_arguments() {
    let mut parser = definition();
    for known in &verbs::UNAVAILABLE_VERBS {
        for arguments in [&[][..], &["x-1"], &["--yes", "x-1", "--reason", "why"]] {
            let words = [&["revolve", known.noun, known.verb], arguments].concat();
            let refusal = verbs::refusal(&parser.try_get_matches_from_mut(words).unwrap()).unwrap();
            assert_eq!(refusal.exit_kind(), crate::exit::ExitKind::Refused);
        }
    }
}
