//! `cargo xtask verify`: everything that can be checked without running the tests. It never writes.

use std::process::ExitCode;

use anyhow::Result;

use crate::cargo::{cargo, plain, root, succeed};
use crate::steps::{Coverage, Steps, ended};
use crate::tools::{self, catalog};
use crate::{deny, deploy};

/// Runs every check, even after one has failed. With `quick`, skips the checks that build the whole workspace.
pub fn run(quick: bool) -> ExitCode {
    if let Err(error) = tools::install(catalog::LINTERS) {
        return ended(Err(error));
    }
    let mut steps = checks_without_build();
    if !quick {
        steps.run("lints", || clippy(&["--locked", "--", "--deny", "warnings"]));
        steps.run("documentation", documentation);
    }
    steps.close("verify")
}

/// Runs the checks of `verify --quick`, whose system packages must be installed, and returns whether they passed.
pub fn run_checks_without_build() -> bool {
    checks_without_build().print_summary("verify")
}

/// Runs only the check of deploy/.
pub fn deploy() -> ExitCode {
    ended(tools::install(catalog::LINTERS).and_then(|_| deploy::check()))
}

/// Runs clippy on every target.
pub fn clippy(args: &[&str]) -> Result<Coverage> {
    // `--all-targets` leaves out the tests with `test = false`, and makes cargo ignore `--test`.
    whole(&[&["clippy", "--workspace", "--all-targets"], args].concat())?;
    whole(&[&["clippy", "--workspace", "--test", "*"], args].concat())
}

fn checks_without_build() -> Steps {
    let mut steps = Steps::default();
    steps.run("format", || whole(&["fmt", "--all", "--check"]));
    // A crate that depends on the client builds it without the features that the rest of the workspace enables.
    steps.run("client-alone", || whole(&["check", "--package", "client", "--locked"]));
    steps.run("dependencies", deny::rules);
    steps.run("advisories", deny::advisories);
    steps.run("deploy", || deploy::check().map(|()| Coverage::Whole));
    steps.run("workflows", workflows);
    steps
}

fn workflows() -> Result<Coverage> {
    let actionlint = &tools::prepare(catalog::LINTERS)?[catalog::ACTIONLINT_VARIABLE];
    succeed(plain(actionlint).current_dir(root()))?;
    Ok(Coverage::Whole)
}

fn whole(args: &[&str]) -> Result<Coverage> {
    succeed(cargo().args(args))?;
    Ok(Coverage::Whole)
}

fn documentation() -> Result<Coverage> {
    let mut command = cargo();
    command.args(["doc", "--workspace", "--no-deps", "--locked"]).env("RUSTDOCFLAGS", "--deny warnings");
    succeed(&mut command)?;
    Ok(Coverage::Whole)
}
