//! The benchmarks of `cargo xtask bench` that run against real clusters. They share a binary, which is linked once.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark aborts on any error")]

mod age;
mod backup;
mod break_in;
mod feed;
mod gate;
mod lease;
mod openbao;
mod rotate;
mod size;
mod webhooks;

use std::process::ExitCode;

use clap::Parser;

#[derive(Parser)]
enum Benchmark {
    Age(age::AgeOptions),
    Backup(backup::BackupOptions),
    BreakIn(break_in::BreakInOptions),
    Feed(feed::FeedOptions),
    Gate(gate::GateOptions),
    Lease(lease::LeaseOptions),
    Openbao(openbao::OpenbaoOptions),
    Rotate(rotate::RotateOptions),
    Size(size::SizeOptions),
    Webhooks(webhooks::WebhooksOptions),
}

fn main() -> ExitCode {
    match Benchmark::parse() {
        Benchmark::Age(options) => return age::run(options),
        Benchmark::Backup(options) => backup::run(options),
        Benchmark::BreakIn(options) => break_in::run(options),
        Benchmark::Feed(options) => feed::run(options),
        Benchmark::Gate(options) => gate::run(options),
        Benchmark::Lease(options) => lease::run(options),
        Benchmark::Openbao(options) => openbao::run(options),
        Benchmark::Rotate(options) => rotate::run(options),
        Benchmark::Size(options) => size::run(options),
        Benchmark::Webhooks(options) => webhooks::run(options),
    }
    ExitCode::SUCCESS
}

/// The identity `app` and the target `by-hand`, for benchmarks that rotate nothing.
fn manual_identity_and_target() -> (revolve_client::v1::Identity, revolve_client::v1::Target) {
    let identity = revolve_client::v1::Identity {
        name: "app".into(),
        owner: "team".into(),
        purpose: "is measured".into(),
        workload: "bench".into(),
        environment: "test".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    };
    (
        identity,
        revolve_client::v1::Target {
            name: "by-hand".into(),
            provider: "manual".into(),
            ..Default::default()
        },
    )
}
