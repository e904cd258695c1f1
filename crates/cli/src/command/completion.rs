//! `revolve completion`: prints shell completion scripts.

use clap_complete::Shell;

use super::catalog;
use crate::{
    exit::{CommandResult, ExitKind},
    output,
};

#[derive(Debug, clap::Args)]
pub struct CompletionArgs {
    /// The shell to complete in
    #[arg(value_enum)]
    shell: Shell,
}

pub fn run(args: &CompletionArgs) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut catalog::definition(), "revolve", &mut script);
    output::write_stdout(&String::from_utf8_lossy(&script))?;
    Ok(ExitKind::Done)
}
