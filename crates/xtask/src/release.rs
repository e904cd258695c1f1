//! `cargo xtask release`: the release build of `revolve`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;

use crate::cargo::{cargo, run_checked, target_dir};
use crate::steps::exit_code;

/// Builds the binary, and prints its path.
pub fn run() -> ExitCode {
    exit_code(build().map(|binary| println!("{}", binary.display())))
}

pub fn build() -> Result<PathBuf> {
    run_checked(cargo().args(["build", "--locked", "--release", "--package", "revolve"]))?;
    Ok(target_dir().join("release/revolve"))
}
