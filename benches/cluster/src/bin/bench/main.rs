//! The benchmarks of `cargo xtask bench` that run against real clusters. They share a binary, which is linked once.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "a benchmark aborts on any error")]

mod age;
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
    Age(age::Options),
    Feed(feed::Options),
    Gate(gate::Options),
    Lease(lease::Options),
    Openbao(openbao::Options),
    Rotate(rotate::Options),
    Size(size::Options),
    Webhooks(webhooks::Options),
}

fn main() -> ExitCode {
    match Benchmark::parse() {
        Benchmark::Age(options) => return age::run(options),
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
