//! `cargo xtask`: the commands that test, lint, benchmark and package the workspace, for developers and for CI.
//! Nothing here is linked into `revolve`.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a build tool prints to the terminal")]

mod bench;
mod cargo;
mod chaos;
mod deny;
mod deploy;
mod fix;
mod package;
mod release;
mod releases;
mod sim;
mod steps;
mod test;
mod tools;
mod verify;

use std::process::ExitCode;

use clap::Parser;

/// Tests, lints, benchmarks and packages the workspace.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    /// Run the quick tests, or named suites with real servers.
    Test(test::TestArgs),
    /// Build `revolve` in release mode, and print its path.
    Release,
    /// Build all release packages, with checksums and an SBOM.
    Package(package::PackageArgs),
    /// Run a benchmark that compares Revolve with the alternatives.
    Bench {
        #[command(subcommand)]
        bench: bench::BenchCommand,
    },
    /// Put a cluster under load and faults, and check that its clients' history is linearizable.
    Chaos(chaos::ChaosArgs),
    /// Simulate whole clusters in virtual time under seeded faults, and check every invariant at every step.
    Sim(sim::SimArgs),
    /// Check formatting, lints, dependencies, documentation, deploy/ and the GitHub workflows. Never writes.
    Verify {
        /// Skip lints and documentation, which need a build.
        #[arg(long)]
        quick: bool,
    },
    /// Check the files in deploy/. `verify` includes this check.
    Deploy,
    /// Format the code, and apply the automatic lint fixes.
    Fix,
}

fn main() -> ExitCode {
    match Task::parse() {
        Task::Test(test) => test::run(&test),
        Task::Release => release::run(),
        Task::Package(package) => package::run(&package),
        Task::Bench { bench } => bench::run(&bench),
        Task::Chaos(chaos) => chaos::run(&chaos),
        Task::Sim(sim) => sim::run(&sim),
        Task::Verify { quick } => verify::run(quick),
        Task::Deploy => verify::run_deploy_check(),
        Task::Fix => fix::run(),
    }
}
