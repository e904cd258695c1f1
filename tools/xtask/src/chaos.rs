//! `cargo xtask chaos`: runs an optimised build as a cluster under load and faults, and checks what its clients observed.

use std::process::{Command, ExitCode};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use clap::Args;

use crate::cargo::{BENCHMARK_PROFILE, cargo, run_checked, target_dir, workspace_root};
use crate::steps::exit_code;

/// The duration and faults of a chaos run.
#[derive(Args)]
pub struct ChaosArgs {
    /// How long to run.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The seed for requests and faults. By default it is taken from the clock and printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Put proxies between the nodes even if network namespaces are available.
    #[arg(long)]
    proxied: bool,
}

/// Builds and runs the chaos test. Fails if a guarantee was violated or the result is inconclusive.
pub fn run(chaos: &ChaosArgs) -> ExitCode {
    exit_code(try_run(chaos))
}

fn try_run(chaos: &ChaosArgs) -> Result<()> {
    let seed = match chaos.seed {
        Some(seed) => seed,
        None => SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs(),
    };
    let packages = ["--package", "revolve", "--package", "tests", "--bin", "revolve", "--bin", "chaos"];
    run_checked(cargo().args(["build", "--profile", BENCHMARK_PROFILE]).args(packages))?;
    let built = target_dir().join(BENCHMARK_PROFILE);
    let mut command = Command::new(built.join("chaos"));
    command.env("REVOLVE_BIN", built.join("revolve"));
    command.args(["--minutes", &chaos.minutes.to_string(), "--seed", &seed.to_string()]);
    command.arg("--folder").arg(workspace_root().join(format!("target/chaos/{seed}")));
    if chaos.proxied {
        command.arg("--proxied");
    }
    run_checked(&mut command)
}
