//! cargo-deny: licences, sources and bans always; known vulnerabilities when their database can be had.

use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cargo::{cargo, root, succeed};
use crate::steps::Coverage;
use crate::tools::catalog::CARGO_DENY_VENV;

/// The rules of deny.toml that need nothing but the lock file. Duplicate versions are left out of this report:
/// `cargo deny check bans` lists them.
pub fn rules() -> Result<Coverage> {
    // The crates for other systems too, for which nothing was built here.
    if !cargo().args(["fetch", "--locked"]).status().context("cannot start `cargo fetch`")?.success() {
        println!("not every crate could be fetched: going on with those that are here");
    }
    let mut command = deny()?;
    command.args(["--offline", "check", "--allow", "duplicate", "bans", "licenses", "sources"]);
    succeed(&mut command)?;
    Ok(Coverage::Whole)
}

/// Known vulnerabilities. An unreachable database is reported, not passed over; a found advisory is a failure.
pub fn advisories() -> Result<Coverage> {
    let mut fetch = deny()?;
    // A network that answers nothing, or a host that asks for a password, counts as unreachable.
    fetch.args(["fetch", "db"]).stdin(Stdio::null()).env("GIT_TERMINAL_PROMPT", "0");
    fetch.env("GIT_HTTP_LOW_SPEED_LIMIT", "1000").env("GIT_HTTP_LOW_SPEED_TIME", "30");
    if !fetch.status().context("cannot start `cargo deny`")?.success() {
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
