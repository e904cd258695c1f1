//! `revolve schema`: prints the JSON Schema of resource files.

use crate::{
    exit::{CommandResult, ExitKind},
    output,
};

pub fn run() -> CommandResult {
    output::write_stdout(&output::to_json(&document::schema())?)?;
    Ok(ExitKind::Done)
}

#[cfg(test)]
mod tests;
