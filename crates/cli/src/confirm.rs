//! Asks for confirmation before destructive commands.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, IsTerminal},
};

use crate::{exit::CommandError, output::Output};

/// Asks the user to type `name`, unless `yes` is set. `action` is a phrase such as "removing target `pg`".
pub fn confirm(output: &Output, yes: bool, action: &str, name: &str) -> Result<(), CommandError> {
    if yes {
        return Ok(());
    }
    if !can_prompt(output) {
        let reason = if io::stdin().is_terminal() {
            "this output format allows no prompt"
        } else {
            "there is no terminal"
        };
        return Err(CommandError::usage(
            format!("{action} needs confirmation, and {reason}"),
            "add --yes to confirm",
        ));
    }
    ask_for_name(output, io::stdin().lock(), action, name)
}

/// Like [`confirm`], for a command whose stdin may be a pipe that carries its input.
pub fn confirm_on_terminal(output: &Output, action: &str, name: &str) -> Result<(), CommandError> {
    match File::open("/dev/tty") {
        Ok(terminal) if io::stderr().is_terminal() && !output.is_machine_readable() => {
            ask_for_name(output, BufReader::new(terminal), action, name)
        }
        _ => confirm(output, false, action, name),
    }
}

fn ask_for_name(
    output: &Output,
    mut input: impl BufRead,
    action: &str,
    name: &str,
) -> Result<(), CommandError> {
    output.prompt(&format!("Type `{name}` to confirm {action}: "));
    let mut line = String::new();
    input.read_line(&mut line)?;
    if line.trim() == name {
        return Ok(());
    }
    Err(CommandError::failed("nothing was done: the name does not match", ""))
}

/// Whether an interactive prompt is possible.
pub fn can_prompt(output: &Output) -> bool {
    io::stdin().is_terminal() && !output.is_machine_readable()
}
