//! Runs cargo-deny: always for licences, sources and bans, and for advisories if their database is reachable.

use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cargo::{cargo, root, succeed};
use crate::steps::Coverage;
use crate::tools::catalog::CARGO_DENY_VENV;

/// Checks the rules of deny.toml that need only the lock file. Duplicate versions are not reported:
/// `cargo deny check bans` lists them.
pub fn rules() -> Result<Coverage> {
    // Also fetch the crates for other platforms, which no build on this host has downloaded.
    if !cargo().args(["fetch", "--locked"]).status().context("failed to start `cargo fetch`")?.success() {
        println!("failed to fetch some crates; continuing with the cached ones");
    }
    let mut command = deny()?;
    command.args(["--offline", "check", "--allow", "duplicate", "bans", "licenses", "sources"]);
    succeed(&mut command)?;
    Ok(Coverage::Whole)
}

/// Checks for known vulnerabilities. An advisory fails the step; an unreachable database is reported as not checked.
pub fn advisories() -> Result<Coverage> {
    let mut fetch = deny()?;
    // A stalled connection or a password prompt counts as unreachable.
    fetch.args(["fetch", "db"]).stdin(Stdio::null()).env("GIT_TERMINAL_PROMPT", "0");
    fetch.env("GIT_HTTP_LOW_SPEED_LIMIT", "1000").env("GIT_HTTP_LOW_SPEED_TIME", "30");
    if !fetch.status().context("failed to start `cargo deny`")?.success() {
        return Ok(Coverage::Partly("advisories: their database could not be reached".to_string()));
    }
    succeed(deny()?.args(["--offline", "check", "advisories"]))?;
    Ok(Coverage::Whole)
}

fn deny() -> Result<Command> {
    let mut command = Command::new(CARGO_DENY_VENV.prepare()?.join("cargo-deny"));
    command.current_dir(root());
    Ok(command)
}
