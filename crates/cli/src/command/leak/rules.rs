//! Prints the rules with which a secret scanner finds Revolve's values and tokens.

use crate::{
    exit::{CommandResult, ExitKind},
    output,
};

#[derive(Debug, clap::Args)]
pub struct RulesArgs {
    /// The scanner that will read the rules
    scanner: Scanner,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Scanner {
    Gitleaks,
    Trufflehog,
    Kingfisher,
}

pub fn run(args: &RulesArgs) -> CommandResult {
    output::write_stdout(match args.scanner {
        Scanner::Gitleaks => include_str!("../../../../../integrations/scanners/gitleaks.toml"),
        Scanner::Trufflehog => include_str!("../../../../../integrations/scanners/trufflehog.yaml"),
        Scanner::Kingfisher => include_str!("../../../../../integrations/scanners/kingfisher.yaml"),
    })?;
    Ok(ExitKind::Done)
}
