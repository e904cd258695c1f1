//! `cargo xtask`: the commands that test, lint, benchmark and package the workspace, for developers and for CI.
//! Nothing here is linked into `revolve`.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a build tool talks to its terminal")]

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
    /// Build `revolve` as it is released, and say where it is.
    Release,
    /// Make everything that people install, with checksums and an SBOM.
    Package(package::Package),
    /// Measure beside what a user would pick instead.
    Bench {
        #[command(subcommand)]
        bench: bench::Bench,
    },
    /// Put a cluster under load and faults, and check that what its clients saw is linearizable.
    Chaos(chaos::Chaos),
    /// Run whole clusters in virtual time under faults drawn from seeds, and check every promise at every step.
    Sim(sim::Sim),
    /// Check formatting, lints, dependencies, documentation, deploy/ and the GitHub workflows. Never writes.
    Verify {
        /// Leave out lints and documentation, which need a build.
        #[arg(long)]
        quick: bool,
    },
    /// Check what stands in deploy/, as `verify` does too.
    Deploy,
    /// Format, and apply the lint fixes that a machine can make.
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
        Task::Deploy => verify::deploy(),
        Task::Fix => fix::run(),
    }
}
