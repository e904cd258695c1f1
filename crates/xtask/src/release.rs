//! `cargo xtask release`: the release build of `revolve`.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Result;

use crate::cargo::{cargo, run_checked, target_dir};
use crate::steps::exit_code;

const ARM64: &str = "aarch64-unknown-linux-gnu";

/// Builds the binary, and prints its path.
pub fn run() -> ExitCode {
    exit_code(build().map(|binary| println!("{}", binary.display())))
}

pub fn build() -> Result<PathBuf> {
    run_checked(cargo().args(["build", "--locked", "--release", "--package", "revolve"]))?;
    Ok(target_dir().join("release/revolve"))
}

/// Cross-compiles the release for arm64, or else the slim build without optimization.
pub fn build_arm64(is_release: bool) -> Result<PathBuf> {
    run_checked(Command::new("rustup").args(["target", "add", ARM64]))?;
    let mut build = cargo();
    build.args(["build", "--locked", "--package", "revolve", "--target", ARM64]);
    build.arg(if is_release { "--release" } else { "--no-default-features" });
    run_checked(build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc"))?;
    Ok(target_dir().join(ARM64).join(if is_release { "release" } else { "debug" }).join("revolve"))
}
