//! `cargo xtask fix`: applies the automatic fixes. Run it before `verify`.

use std::process::ExitCode;

use crate::cargo::{cargo, succeed};
use crate::steps::{Coverage, Steps};
use crate::{deploy, verify};

/// Applies clippy's fixes, formats the code, and regenerates the derived files.
pub fn run() -> ExitCode {
    let mut steps = Steps::default();
    steps.run("lints", || verify::clippy(&["--fix", "--allow-dirty", "--allow-staged"]));
    steps.run("format", || succeed(cargo().args(["fmt", "--all"])).map(|()| Coverage::Whole));
    steps.run("deploy", || deploy::write_prometheus_rule().map(|()| Coverage::Whole));
    steps.close("fix")
}
