//! Generates `docs/reference/commands.md`. `TRYCMD=overwrite` rewrites the page.

use clap::{Arg, Command};

use super::{
    GROUPS, definition,
    tests::{descendants, example_text},
};

const INTRODUCTION: &str = "\
# Commands

<!-- Generated from the command definitions: TRYCMD=overwrite cargo xtask test quick full -f reference -->

This page lists every `revolve` command with its options and examples, as `--help` shows them. [Command line](cli.md) describes what the
commands have in common, such as exit codes, settings and output formats.
";

#[test]
fn the_reference_of_commands_is_up_to_date() {
    let mut root = definition();
    root.build();
    let commands = descendants(&root, "");
    let mut page = format!("{INTRODUCTION}\n## Global options\n{}", argument_table(root.get_arguments()));
    for (title, names) in GROUPS {
        page.push_str(&format!("\n## {title}\n\n| command | description |\n|---|---|\n"));
        for name in names {
            let about = about(root.find_subcommand(name).unwrap());
            page.push_str(&format!("| [`{name}`](#revolve-{name}) | {about} |\n"));
        }
        for name in names {
            let family = commands.iter().filter(|(path, _)| path.split(' ').next() == Some(name));
            page.extend(family.map(|(path, command)| section(path, command)));
        }
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/commands.md");
    let golden = snapbox::Data::read_from(path.as_ref(), None);
    snapbox::Assert::new().action_env("TRYCMD").normalize_paths(false).eq(page, golden.raw());
}

fn section(path: &str, command: &Command) -> String {
    let level = if path.contains(' ') { "####" } else { "###" };
    let aliases: Vec<_> = command.get_visible_aliases().map(|alias| format!("`{alias}`")).collect();
    let aliases = if aliases.is_empty() {
        String::new()
    } else {
        format!(" Also available as {}.", aliases.join(" and "))
    };
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    format!(
        "\n{level} `revolve {path}`\n\n{}.{aliases}\n\n```text\n{}\n```\n{}\n```sh\n{}```\n",
        about(command),
        usage.join("\n"),
        argument_table(command.get_arguments().filter(|argument| !argument.is_global_set())),
        example_text(command)
    )
}

fn about(command: &Command) -> String {
    escape(&command.get_about().unwrap().to_string())
}

fn argument_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = arguments.filter(|argument| !argument.is_hide_set()).map(argument_row).collect();
    if rows.is_empty() { rows } else { format!("\n| argument | description |\n|---|---|\n{rows}") }
}

fn argument_row(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let mut text = format!("{}.", argument.get_help().unwrap());
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values: Vec<_> = values.iter().map(|value| format!("`{}`", value.get_name())).collect();
        if !values.is_empty() && !argument.is_hide_possible_values_set() {
            text.push_str(&format!(" One of {}.", values.join(", ")));
        }
        if let Some(default) = argument.get_default_values().first().filter(|default| !default.is_empty()) {
            text.push_str(&format!(" The default is `{}`.", default.to_string_lossy()));
        }
    }
    format!("| {short}{} | {} |\n", escape(&format!("`{argument}`")), escape(&text))
}

/// Escapes text for a Markdown table. Inside code spans, only `|` has a meaning.
fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('<', "&lt;").replace('*', "\\*").replace('[', "\\[").replace("--", "\\-\\-"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`").replace('|', "\\|")
}
