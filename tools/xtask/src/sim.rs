//! `cargo xtask sim`: runs the simulation for many seeds, in an optimised build.

use std::process::ExitCode;

use clap::Args;

use crate::cargo::{BENCHMARK_PROFILE, cargo, run_checked};
use crate::steps::exit_code;

/// The seeds to simulate.
#[derive(Args)]
pub struct SimArgs {
    /// The number of seeds.
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of threads. The default is one per processor.
    #[arg(long)]
    threads: Option<usize>,
    /// Print the full trace of every seed.
    #[arg(long)]
    trace: bool,
}

/// Builds the simulation and runs it. Fails if an invariant was violated.
pub fn run(sim: &SimArgs) -> ExitCode {
    let mut command = cargo();
    command.args(["run", "--quiet", "--profile", BENCHMARK_PROFILE, "--package", "sim", "--"]);
    command.args(["--seeds", &sim.seeds.to_string(), "--from", &sim.from.to_string()]);
    if let Some(threads) = sim.threads {
        command.args(["--threads", &threads.to_string()]);
    }
    if sim.trace {
        command.arg("--trace");
    }
    exit_code(run_checked(&mut command))
}
