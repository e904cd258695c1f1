//! `cargo xtask release`: the release build of `revolve`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;

use crate::cargo::{cargo, succeed, target};
use crate::steps::ended;

/// Builds the binary, and prints its path.
pub fn run() -> ExitCode {
    ended(build().map(|binary| println!("{}", binary.display())))
}

pub fn build() -> Result<PathBuf> {
    succeed(cargo().args(["build", "--locked", "--release", "--package", "revolve"]))?;
    Ok(target().join("release/revolve"))
}
