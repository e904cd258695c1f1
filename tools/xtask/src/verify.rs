//! `cargo xtask verify`: everything that can be checked without running the suites. It changes no sources.

use std::process::ExitCode;

use anyhow::Result;

use crate::cargo::{cargo, clean_command, run_checked, workspace_root};
use crate::steps::{StepCoverage, StepRunner, exit_code};
use crate::tools::{self, catalog};
use crate::{deny, deploy, docs};

/// Runs every check, even after one has failed. With `quick`, skips the checks that build the whole workspace.
pub fn run(quick: bool) -> ExitCode {
    if let Err(error) = tools::install(catalog::LINTERS) {
        return exit_code(Err(error));
    }
    let mut steps = checks_without_build();
    if !quick {
        steps.run("lints", || run_clippy(&["--locked", "--", "--deny", "warnings"]));
        steps.run("documentation", check_documentation);
        steps.run("doctests", || run_cargo_step(&["test", "--workspace", "--doc", "--locked"]));
    }
    steps.finish("verify")
}

/// Runs the checks of `verify --quick`, whose system packages must be installed, and returns whether they passed.
pub fn run_checks_without_build() -> bool {
    checks_without_build().print_summary("verify")
}

/// Runs only the check of deploy/.
pub fn run_deploy_check() -> ExitCode {
    exit_code(tools::install(catalog::LINTERS).and_then(|_| deploy::check()))
}

/// Runs clippy on every target.
pub fn run_clippy(args: &[&str]) -> Result<StepCoverage> {
    // `--all-targets` leaves out the tests with `test = false`, and makes cargo ignore `--test`.
    run_cargo_step(&[&["clippy", "--workspace", "--all-targets"], args].concat())?;
    run_cargo_step(&[&["clippy", "--workspace", "--test", "*"], args].concat())
}

fn checks_without_build() -> StepRunner {
    let mut steps = StepRunner::default();
    steps.run("format", || run_cargo_step(&["fmt", "--all", "--check"]));
    // A crate that depends on the client builds it without the features that the rest of the workspace enables.
    steps.run("client-alone", || run_cargo_step(&["check", "--package", "client", "--locked"]));
    steps.run("dependencies", deny::check_rules);
    steps.run("advisories", deny::check_advisories);
    steps.run("deploy", || deploy::check().map(|()| StepCoverage::Complete));
    steps.run("site", || docs::build_and_check().map(|()| StepCoverage::Complete));
    steps.run("workflows", check_workflows);
    steps
}

fn check_workflows() -> Result<StepCoverage> {
    let actionlint = &tools::prepare(catalog::LINTERS)?[catalog::ACTIONLINT_VARIABLE];
    run_checked(clean_command(actionlint).current_dir(workspace_root()))?;
    Ok(StepCoverage::Complete)
}

fn run_cargo_step(args: &[&str]) -> Result<StepCoverage> {
    run_checked(cargo().args(args))?;
    Ok(StepCoverage::Complete)
}

fn check_documentation() -> Result<StepCoverage> {
    let mut command = cargo();
    command.args(["doc", "--workspace", "--no-deps", "--locked"]).env("RUSTDOCFLAGS", "--deny warnings");
    run_checked(&mut command)?;
    Ok(StepCoverage::Complete)
}
