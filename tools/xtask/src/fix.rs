//! `cargo xtask fix`: applies the automatic fixes. Run it before `verify`.

use std::process::ExitCode;

use crate::cargo::{cargo, run_checked};
use crate::steps::{StepCoverage, StepRunner};
use crate::{deploy, verify};

/// Applies clippy's fixes, formats the code, and regenerates the derived files.
pub fn run() -> ExitCode {
    let mut steps = StepRunner::default();
    steps.run("lints", || verify::run_clippy(&["--fix", "--allow-dirty", "--allow-staged"]));
    steps.run("format", || run_checked(cargo().args(["fmt", "--all"])).map(|()| StepCoverage::Complete));
    steps.run("deploy", || deploy::write_prometheus_rule().map(|()| StepCoverage::Complete));
    steps.finish("fix")
}
