//! `cargo xtask bench`: benchmarks that compare Revolve with the alternatives.

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::Subcommand;

use crate::cargo::{BENCHMARK_PROFILE, cargo, run_checked, target_dir, workspace_root};
use crate::steps::exit_code;
use crate::tools::catalog::{MARIADB, OPENBAO, PGBOUNCER, POSTGRES, REDIS, Tools, program};
use crate::{release, tools};

const WRK: Tools = &[program("wrk", "wrk")];
const NATS: Tools = &[program("nats-server", "nats-server")];
/// etcd, and the tools that build its client. Debian ships the `google.protobuf` definitions separately from protoc.
const ETCD: Tools = &[
    program("etcd", "etcd-server"),
    program("strace", "strace"),
    program("protoc", "protobuf-compiler"),
    program("/usr/include/google/protobuf/descriptor.proto", "libprotobuf-dev"),
];

/// The available benchmarks.
#[derive(Subcommand)]
pub enum BenchCommand {
    /// Compare three Revolve nodes with three etcd nodes: writes, failover, restart, memory, disk, rejoin, readers.
    #[command(disable_help_flag = true)]
    Raft {
        /// Passed to the benchmark, such as `--quick` or `--only write,failover`; `--help` lists them all.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Revoke 1,000 logins at once, and time how long the last one works, compared with a plain loop and OpenBao.
    #[command(disable_help_flag = true)]
    BreakIn {
        /// Passed to the benchmark, such as `--only postgres,redis` or `--rounds 1`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Rotate many PostgreSQL roles at once, compared with a plain loop of the same logins; fire schedules together.
    #[command(disable_help_flag = true)]
    Rotate {
        /// Passed to the benchmark, such as `--roles 300` or `--schedules 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Time one revocation until every consumer has acknowledged it, compared with NATS JetStream.
    #[command(disable_help_flag = true)]
    Feed {
        /// Passed to the benchmark, such as `--consumers 1,100` or `--row 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare three Revolve nodes with three OpenBao nodes: reads, leases, rotations and memory.
    #[command(disable_help_flag = true)]
    Openbao {
        /// Passed to the benchmark, such as `--rounds 1` or `--count 300`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Count the allocations of one write, one read and one lease, and fail if they have risen.
    Cost {
        /// Accept the counts as the new baseline.
        #[arg(long)]
        update: bool,
    },
    /// Lease PostgreSQL logins, compared with a plain loop; time decisions with many policies.
    #[command(disable_help_flag = true)]
    Lease {
        /// Passed to the benchmark, such as `--leases 300` or `--policies 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run pgbench through a gate, compared with PgBouncer.
    #[command(disable_help_flag = true)]
    Gate {
        /// Passed to the benchmark, such as `--seconds 10` or `--clients 64`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Grow a cluster to a million credentials, and measure memory, disk, restart, status and pages at each size.
    #[command(disable_help_flag = true)]
    Size {
        /// Passed to the benchmark, such as `--credentials 100000` or `--nodes 1`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Issue 100,000 leases, and fail if memory, snapshot or restart time have grown since the first tenth.
    #[command(disable_help_flag = true)]
    Age {
        /// Passed to the benchmark, such as `--leases 20000`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare durable writes with and without the continuous backup, and time the replay of 50,000 leases.
    #[command(disable_help_flag = true)]
    Backup {
        /// Passed to the benchmark, such as `--leases 10000` or `--rounds 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Deliver events to many webhooks, compared with a plain loop that sends the same requests.
    #[command(disable_help_flag = true)]
    Webhooks {
        /// Passed to the benchmark, such as `--receivers 200` or `--events 50`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

/// Builds and runs a benchmark. The exit code says whether every measurement completed, not which side was faster.
/// Only `cost` and `age` fail because of a result.
pub fn run(bench: &BenchCommand, is_release: bool) -> ExitCode {
    let program = is_release.then(release::build).transpose();
    exit_code(program.and_then(|program| measure(bench, program.as_deref())))
}

/// Runs a benchmark against this program, or else against a build with the profile `benchmark`.
pub fn measure(bench: &BenchCommand, program: Option<&Path>) -> Result<()> {
    let run = |name, needs: &[Tools], args: &[String]| run_cluster_bench(program, name, needs, args);
    match bench {
        BenchCommand::Raft { args } => run_raft_bench(program, args),
        BenchCommand::BreakIn { args } => run("break-in", &[POSTGRES, MARIADB, REDIS, OPENBAO], args),
        BenchCommand::Rotate { args } => run("rotate", &[POSTGRES], args),
        BenchCommand::Feed { args } => run("feed", &[NATS], args),
        BenchCommand::Gate { args } => run("gate", &[POSTGRES, PGBOUNCER], args),
        BenchCommand::Size { args } => run("size", &[], args),
        BenchCommand::Age { args } => run("age", &[], args),
        BenchCommand::Backup { args } => run("backup", &[], args),
        BenchCommand::Webhooks { args } => run("webhooks", &[], args),
        BenchCommand::Lease { args } => run("lease", &[POSTGRES], args),
        BenchCommand::Openbao { args } => run("openbao", &[POSTGRES, OPENBAO, WRK], args),
        BenchCommand::Cost { update } => run_cost_check(*update),
    }
}

/// Needs no optimised build, because it counts allocations and not time.
fn run_cost_check(update: bool) -> Result<()> {
    let variables = tools::install(POSTGRES)?;
    run_checked(cargo().args(["build", "--workspace", "--bin", "bench-cost"]))?;
    let mut check = Command::new(target_dir().join("debug/bench-cost"));
    check.arg(workspace_root().join("benches/cluster/cost.json")).args(update.then_some("--update"));
    run_checked(check.envs(variables))
}

fn run_raft_bench(program: Option<&Path>, args: &[String]) -> Result<()> {
    if program.is_none() {
        run_checked(cargo().args(["build", "--profile", BENCHMARK_PROFILE, "--package", "revolve"]))?;
    }
    let built = target_dir().join(BENCHMARK_PROFILE).join("revolve");
    let mut bench = raft_bench_command(program.unwrap_or(&built))?;
    bench.args(args);
    run_checked(&mut bench).context("the benchmark did not complete")
}

/// Builds and runs a benchmark of `benches/cluster`.
fn run_cluster_bench(program: Option<&Path>, name: &str, needs: &[Tools], args: &[String]) -> Result<()> {
    let variables = tools::install(&needs.concat())?;
    let packages = ["--package", "revolve", "--package", "benches", "--bin", "revolve", "--bin", "bench"];
    run_checked(cargo().args(["build", "--profile", BENCHMARK_PROFILE]).args(packages))?;
    let built = target_dir().join(BENCHMARK_PROFILE);
    let mut bench = Command::new(built.join("bench"));
    bench.env("REVOLVE_BIN", program.unwrap_or(&built.join("revolve"))).envs(variables);
    run_checked(bench.arg(name).args(args)).context("the benchmark did not complete")
}

/// Installs etcd, builds the Raft benchmark, and returns the command that runs it against `revolve`.
fn raft_bench_command(revolve: &Path) -> Result<Command> {
    tools::install(ETCD)?;
    let etcd = tools::find_on_path("etcd").context("`etcd` is not on the PATH")?;
    let package_dir = workspace_root().join("benches/raft");
    let mut build = cargo();
    // This package is a separate workspace, so it must not use the main workspace's target directory.
    build.current_dir(&package_dir).env_remove("CARGO_TARGET_DIR").args(["build", "--release"]);
    run_checked(&mut build)?;
    let mut bench = Command::new(package_dir.join("target/release/raft-bench"));
    bench.arg("--revolve").arg(revolve).arg("--etcd").arg(etcd);
    bench.arg("--folder").arg(workspace_root().join("target/bench/raft"));
    Ok(bench)
}
