//! Parses the console blocks in the documentation. A line `node-1$ command` is run on the host of that name, and `$ command` on
//! any host. A line `? 2` below it gives the exit code, which defaults to 0. The remaining lines are the expected output, as a
//! snapbox pattern. A command continues after a line that ends with `\`.

/// The opening fence of a block whose commands are run.
const CONSOLE_FENCE: &str = "```console";
/// Starts a command that is run but hidden from the reader. It simulates what happens between the visible steps.
const HIDDEN_COMMAND_PREFIX: &str = "<!-- meanwhile ";

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsoleCommand {
    /// The host to run it on, or empty if any host will do.
    pub machine: String,
    /// The command.
    pub command: String,
    /// The expected exit code.
    pub code: i32,
    /// The expected output. If it is empty, the output is not checked.
    pub output: String,
}

/// The fenced blocks of `text` that are marked for `story`, in order.
///
/// # Panics
///
/// If there is no such block, or one is not closed.
#[must_use]
pub fn blocks<'a>(text: &'a str, story: &str) -> Vec<&'a str> {
    let mark = format!("<!-- story: {story} -->\n```");
    let inside = |rest: &'a str| {
        let (_, rest) = rest.split_once('\n').expect("a fence is a line");
        rest.split_once("\n```").expect("the fence is closed").0
    };
    let found: Vec<&str> = text.split(mark.as_str()).skip(1).map(inside).collect();
    assert!(!found.is_empty(), "there are no blocks for `{story}`");
    found
}

/// Returns all commands on a page in order, both hidden ones and those in console blocks, which may be nested in lists.
///
/// # Panics
///
/// If a block or a comment is not closed.
#[must_use]
pub fn page(text: &str) -> Vec<ConsoleCommand> {
    let mut typed = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let trimmed = line.trim_start();
        if trimmed == CONSOLE_FENCE {
            let indent = line.len() - trimmed.len();
            let mut block = String::new();
            loop {
                let line = lines.next().expect("the fence is closed");
                if line.trim_start() == "```" {
                    break;
                }
                block.push_str(line.get(indent..).unwrap_or_default());
                block.push('\n');
            }
            typed.extend(commands(&block));
        } else if let Some(comment) = trimmed.strip_prefix(HIDDEN_COMMAND_PREFIX) {
            typed.extend(commands(comment.strip_suffix(" -->").expect("the comment is closed")));
        }
    }
    typed
}

/// The commands of one block.
///
/// # Panics
///
/// If an exit code is not a number.
#[must_use]
pub fn commands(block: &str) -> Vec<ConsoleCommand> {
    let mut typed: Vec<ConsoleCommand> = Vec::new();
    let mut continues = false;
    for line in block.lines() {
        match (typed.last_mut(), split_prompt(line)) {
            (Some(last), _) if continues => {
                last.command.push('\n');
                last.command.push_str(line);
                continues = line.ends_with('\\');
            }
            (_, Some((machine, command))) => {
                continues = command.ends_with('\\');
                typed.push(ConsoleCommand {
                    machine: machine.to_owned(),
                    command: command.to_owned(),
                    code: 0,
                    output: String::new(),
                });
            }
            (Some(last), None) => match line.strip_prefix("? ") {
                Some(code) if last.output.is_empty() => {
                    last.code = code.trim().parse().expect("an exit code")
                }
                Some(_) | None => {
                    last.output.push_str(line);
                    last.output.push('\n');
                }
            },
            (None, None) => {}
        }
    }
    for last in &mut typed {
        let output = last.output.trim_end_matches('\n');
        last.output = if output.is_empty() { String::new() } else { format!("{output}\n") };
    }
    typed
}

/// Splits a line with a prompt into the host and the command.
fn split_prompt(line: &str) -> Option<(&str, &str)> {
    let (machine, command) = line.split_once("$ ")?;
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    machine.chars().all(is_name).then_some((machine, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "Look:\n\n```console\nyou$ revolve status\n? 2\nleader  none\n\nnode-1$ a \\\n  b\n$ c\n```\n\
                        1. In a list:\n\n   ```console\n   node-3$ d\n   e\n   ```\n<!-- meanwhile node-2$ halt -->\n```text\n$ not typed\n```\n";

    #[test]
    fn page_is_parsed_into_hosts_commands_and_expected_output() {
        let typed = |machine: &str, command: &str, code, output: &str| ConsoleCommand {
            machine: machine.to_owned(),
            command: command.to_owned(),
            code,
            output: output.to_owned(),
        };
        let expected = [
            typed("you", "revolve status", 2, "leader  none\n"),
            typed("node-1", "a \\\n  b", 0, ""),
            typed("", "c", 0, ""),
            typed("node-3", "d", 0, "e\n"),
            typed("node-2", "halt", 0, ""),
        ];
        assert_eq!(page(PAGE), expected);
    }

    #[test]
    fn blocks_are_found_by_their_marker() {
        let text = "<!-- story: a -->\n```console\n$ one\n```\n<!-- story: b -->\n```text\ntwo\n```\n";
        assert_eq!(blocks(text, "a"), ["$ one"]);
        assert_eq!(blocks(text, "b"), ["two"]);
    }
}
