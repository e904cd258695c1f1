//! `revolve completion`: prints shell completion scripts.

use clap::CommandFactory;
use clap_complete::Shell;

use super::Cli;
use crate::{
    exit::{CommandResult, ExitKind},
    output,
};

#[derive(Debug, clap::Args)]
pub struct CompletionArgs {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

pub fn run(args: &CompletionArgs) -> CommandResult {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "revolve", &mut script);
    output::write_stdout(&String::from_utf8_lossy(&script))?;
    Ok(ExitKind::Done)
}
