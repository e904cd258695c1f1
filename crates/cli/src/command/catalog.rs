//! Completes the clap definition with what no single command knows: the groups of the root help, the examples and the
//! regular verbs. Parsing, help, man pages, completion and the reference all use [`definition`].

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
pub mod verbs;

use std::collections::BTreeMap;

use clap::{Command, CommandFactory as _};

use super::Cli;

/// The headings of `revolve help`, and their commands in the order shown. A test finds commands that are in no group.
#[rustfmt::skip]
const GROUPS: [(&str, &[&str]); 6] = [
    ("Everyday", SHORT_HELP_COMMANDS),
    ("Resources", &[
        "plan", "export", "secret", "target", "identity", "schedule", "freeze", "consumer", "store",
        "notification", "job", "feed", "listen",
    ]),
    ("Access", &[
        "login", "token", "certificate", "breakglass", "lease", "template", "task", "gate", "approval", "policy",
        "sign-in", "owner", "revocation",
    ]),
    ("Audit", &["audit", "report", "receipt", "ledger"]),
    ("Cluster", &["cluster", "server", "worker", "operator", "key", "health", "debug"]),
    ("Command line", &["context", "completion", "schema", "man", "version", "help"]),
];

#[rustfmt::skip]
const SHORT_HELP_COMMANDS: &[&str] = &[
    "dev", "adopt", "unadopt", "apply", "exec", "agent", "rotate", "revoke", "leak", "status", "credential", "rotation",
    "finding", "doctor", "ui",
];

const USAGE: &str = "{usage-heading} {usage}";

const SHORT_ABOUT: &str = "Replaces machine secrets without an outage, and tests that the old ones fail";

const SHORT_FOOTER: &str = "\
Run `revolve help` for all commands and the global options,
`revolve COMMAND --help` for examples, and `revolve help manual` for the manual.";

const ROOT_FOOTER: &str = "\
Run `revolve COMMAND --help` for a command's options and examples, and `revolve help manual` for
the manual.";

/// How many verbs contribute an example to the help of their noun.
const VERBS_IN_NOUN_EXAMPLES: usize = 3;

/// The section of one command in `examples.txt`.
#[derive(Default)]
struct HelpEntry {
    about: Option<&'static str>,
    example_lines: Vec<&'static str>,
}

/// Returns the complete definition of the command line.
pub fn definition() -> Command {
    let entries = help_entries();
    let root = Cli::command().mut_subcommands(|command| {
        let path = command.get_name().to_owned();
        describe(verbs::add_regular_verbs(command), &path, &entries)
    });
    let template = short_help_template(&root);
    root.help_template(template).after_help(ROOT_FOOTER)
}

/// Parses `examples.txt`. The keys are command paths, such as `token issue`.
fn help_entries() -> BTreeMap<&'static str, HelpEntry> {
    let mut entries = BTreeMap::<_, HelpEntry>::new();
    let mut path = None;
    for line in include_str!("catalog/examples.txt").lines().filter(|line| !line.is_empty()) {
        if let Some(heading) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            path = Some(heading);
        } else if let Some(path) = path {
            let entry = entries.entry(path).or_default();
            match line.strip_prefix("about: ") {
                Some(about) => entry.about = Some(about),
                None => entry.example_lines.push(line),
            }
        }
    }
    entries
}

/// Adds the description and the examples to a command and to all commands below it.
fn describe(command: Command, path: &str, entries: &BTreeMap<&str, HelpEntry>) -> Command {
    let mut command = command.mut_subcommands(|verb| {
        let path = format!("{path} {}", verb.get_name());
        describe(verb, &path, entries)
    });
    let entry = entries.get(path);
    if let Some(about) = entry.and_then(|entry| entry.about) {
        command = command.about(about);
    }
    let mut lines = entry.map(|entry| entry.example_lines.clone()).unwrap_or_default();
    if lines.is_empty() {
        let of_verb = |verb: &Command| entries.get(format!("{path} {}", verb.get_name()).as_str());
        let verbs = command.get_subcommands().filter_map(of_verb).take(VERBS_IN_NOUN_EXAMPLES);
        lines.extend(verbs.flat_map(|entry| &entry.example_lines));
    }
    with_examples(command, &lines)
}

fn with_examples(command: Command, lines: &[&str]) -> Command {
    if lines.is_empty() {
        return command;
    }
    let header = *command.get_styles().get_header();
    command.after_help(format!("{header}Examples:{header:#}\n  {}", lines.join("\n  ")))
}

/// The template of `revolve help`, which lists every command and the global options.
pub fn full_help_template(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let commands = list_commands(root, &GROUPS);
    format!(
        "{{about-with-newline}}\n{USAGE}\n{commands}\n{header}Global options:{header:#}\n{{options}}{{after-help}}"
    )
}

/// The template of `revolve --help`, which fits on one screen.
fn short_help_template(root: &Command) -> String {
    let commands = list_commands(root, &[("Everyday commands", SHORT_HELP_COMMANDS)]);
    format!("{SHORT_ABOUT}\n\n{USAGE}\n{commands}\n{SHORT_FOOTER}")
}

/// Clap has no headings for subcommands, so the templates list them themselves.
fn list_commands(root: &Command, groups: &[(&str, &[&str])]) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width =
        groups.iter().flat_map(|(_, names)| names.iter()).map(|name| name.len()).max().unwrap_or_default();
    let mut text = String::new();
    for (title, names) in groups {
        text.push_str(&format!("\n{header}{title}:{header:#}\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned().unwrap_or_default());
            text.push_str(&format!("  {literal}{name:width$}{literal:#}  {about}\n"));
        }
    }
    text
}
