//! Runs cargo-deny: always for licences, sources and bans, and for advisories if their database is reachable.

use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cargo::{cargo, run_checked, workspace_root};
use crate::steps::StepCoverage;
use crate::tools::catalog::CARGO_DENY_VENV;

/// Checks the rules of deny.toml that need only the lock file. Duplicate versions are not reported:
/// `cargo deny check bans` lists them.
pub fn check_rules() -> Result<StepCoverage> {
    // Also fetch the crates for other platforms, which no build on this host has downloaded.
    if !cargo().args(["fetch", "--locked"]).status().context("failed to start `cargo fetch`")?.success() {
        println!("failed to fetch some crates; continuing with the cached ones");
    }
    let mut command = cargo_deny()?;
    command.args(["--offline", "check", "--allow", "duplicate", "bans", "licenses", "sources"]);
    run_checked(&mut command)?;
    Ok(StepCoverage::Complete)
}

/// Checks for known vulnerabilities. An advisory fails the step; an unreachable database is reported as not checked.
pub fn check_advisories() -> Result<StepCoverage> {
    let mut fetch = cargo_deny()?;
    // A stalled connection or a password prompt counts as unreachable.
    fetch.args(["fetch", "db"]).stdin(Stdio::null()).env("GIT_TERMINAL_PROMPT", "0");
    fetch.env("GIT_HTTP_LOW_SPEED_LIMIT", "1000").env("GIT_HTTP_LOW_SPEED_TIME", "30");
    if !fetch.status().context("failed to start `cargo deny`")?.success() {
        return Ok(StepCoverage::Partial("advisories: their database could not be reached".to_string()));
    }
    run_checked(cargo_deny()?.args(["--offline", "check", "advisories"]))?;
    Ok(StepCoverage::Complete)
}

fn cargo_deny() -> Result<Command> {
    let mut command = Command::new(CARGO_DENY_VENV.prepare()?.join("cargo-deny"));
    command.current_dir(workspace_root());
    Ok(command)
}
