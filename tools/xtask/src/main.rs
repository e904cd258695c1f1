//! `cargo xtask`: the commands that test, lint, benchmark and package the workspace, for developers and for CI.
//! Nothing here is linked into `revolve`.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a build tool prints to the terminal")]

mod bench;
mod cargo;
mod chaos;
mod deny;
mod deploy;
mod docs;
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

use crate::steps::exit_code;

/// Tests, lints, benchmarks and packages the workspace.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Task {
    /// Run the quick tests, or named suites with real servers.
    Test(test::TestArgs),
    /// Build `revolve` as for the packages, and print its path.
    Release,
    /// Build all release packages, with checksums and an SBOM.
    Package(package::PackageArgs),
    /// Run a benchmark that compares Revolve with the alternatives.
    Bench {
        /// Measure the packages' build, which takes much longer to rebuild than the profile `benchmark`.
        #[arg(long)]
        release: bool,
        #[command(subcommand)]
        bench: bench::BenchCommand,
    },
    /// Put a cluster under load and faults, and check that its clients' history is linearizable.
    Chaos(chaos::ChaosArgs),
    /// Simulate whole clusters in virtual time under seeded faults, and check every invariant at every step.
    Sim(sim::SimArgs),
    /// Check formatting, lints, dependencies, documentation, links, deploy/ and the GitHub workflows. Changes no sources.
    Verify {
        /// Skip lints, documentation and doctests, which need a build.
        #[arg(long)]
        quick: bool,
    },
    /// Check the files in deploy/. `verify` includes this check.
    Deploy,
    /// Build the manual as a site in target/site, and check its links. `verify` includes this check.
    Docs {
        /// Serve the site on localhost instead, and rebuild it when a page changes.
        #[arg(long)]
        serve: bool,
    },
    /// The preprocessor that book.toml names.
    #[command(hide = true)]
    DocsPreprocessor {
        /// mdBook first passes `supports RENDERER`, to which success means yes.
        query: Vec<String>,
    },
    /// Format the code, and apply the automatic lint fixes.
    Fix,
}

fn main() -> ExitCode {
    match Task::parse() {
        Task::Test(test) => test::run(&test),
        Task::Release => release::run(),
        Task::Package(package) => package::run(&package),
        Task::Bench { release, bench } => bench::run(&bench, release),
        Task::Chaos(chaos) => chaos::run(&chaos),
        Task::Sim(sim) => sim::run(&sim),
        Task::Verify { quick } => verify::run(quick),
        Task::Deploy => verify::run_deploy_check(),
        Task::Docs { serve: true } => exit_code(docs::serve()),
        Task::Docs { serve: false } => exit_code(docs::build_and_check()),
        Task::DocsPreprocessor { query } if query.is_empty() => exit_code(docs::preprocessor::run()),
        Task::DocsPreprocessor { .. } => ExitCode::SUCCESS,
        Task::Fix => fix::run(),
    }
}
