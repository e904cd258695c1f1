//! The binary behind `cargo xtask chaos`. It runs a cluster under load and faults for a given time and reports the result.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this binary reports to the terminal")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use harness::chaos::{self, Plan, Report};
use harness::network::Wiring;

/// Runs a three-node cluster under load and faults, and checks that the clients' history is linearizable.
#[derive(Parser)]
struct Options {
    /// How long to run.
    #[arg(long)]
    minutes: u64,
    /// Determines the requests and faults. Their timing still depends on the host.
    #[arg(long)]
    seed: u64,
    /// Use proxies between the nodes even if network namespaces are available.
    #[arg(long)]
    proxied: bool,
    /// The directory to which histories are written if the check fails.
    #[arg(long)]
    folder: PathBuf,
}

#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    let mut plan = Plan::long(options.seed, Duration::from_secs(60 * options.minutes));
    if options.proxied {
        plan.wiring = Wiring::Proxied;
    }
    println!("seed {}, {:?}, {} minutes", plan.seed, plan.wiring, options.minutes);
    let report = chaos::run(plan).await;
    println!("{report}");
    if report.passed() { ExitCode::SUCCESS } else { report_failure(&report, &options) }
}

/// Writes the histories, and prints their paths and the command that reproduces the run.
fn report_failure(report: &Report, options: &Options) -> ExitCode {
    match report.write_findings(&options.folder) {
        Ok(files) => files.iter().for_each(|file| println!("see {}", file.display())),
        Err(error) => eprintln!("error: cannot write the histories: {error}"),
    }
    let proxied = if options.proxied { " --proxied" } else { "" };
    println!(
        "to reproduce: cargo xtask chaos --minutes {} --seed {}{proxied}",
        options.minutes, options.seed
    );
    ExitCode::FAILURE
}
