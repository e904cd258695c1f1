//! `cargo xtask bench`: measurements beside what a user would pick instead.

use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use clap::Subcommand;

use crate::cargo::{cargo, root, succeed};
use crate::release;
use crate::steps::ended;
use crate::tools;
use crate::tools::catalog::{OPENBAO, PGBOUNCER, POSTGRES, Tools, program};

const NATS: Tools = &[program("nats-server", "nats-server")];
/// etcd, and what its client is built with. Debian keeps the descriptions of `google.protobuf` apart from protoc.
const ETCD: Tools = &[
    program("etcd", "etcd-server"),
    program("strace", "strace"),
    program("protoc", "protobuf-compiler"),
    program("/usr/include/google/protobuf/descriptor.proto", "libprotobuf-dev"),
];

/// What can be measured.
#[derive(Subcommand)]
pub enum Bench {
    /// Three nodes of Revolve beside three of etcd: writes, failover, restart, memory, disk, rejoin, readers.
    #[command(disable_help_flag = true)]
    Raft {
        /// Handed to the benchmark, such as `--quick` or `--only write,failover`; `--help` lists them all.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Many PostgreSQL roles rotated at once, beside a bare loop of the same logins; many schedules due at one instant.
    #[command(disable_help_flag = true)]
    Rotate {
        /// Handed to the benchmark, such as `--roles 300` or `--schedules 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// One revocation and everybody's acknowledgement, beside the same with NATS JetStream.
    #[command(disable_help_flag = true)]
    Feed {
        /// Handed to the benchmark, such as `--consumers 1,100` or `--row 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// PostgreSQL logins for one task each, beside a bare loop and beside OpenBao; decisions with many policies.
    #[command(disable_help_flag = true)]
    Lease {
        /// Handed to the benchmark, such as `--leases 300` or `--policies 0`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// pgbench through a gate, beside PgBouncer.
    #[command(disable_help_flag = true)]
    Gate {
        /// Handed to the benchmark, such as `--seconds 10` or `--clients 64`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// A cluster that grows to a million credentials: memory, disk, restart, status and pages at each size.
    #[command(disable_help_flag = true)]
    Size {
        /// Handed to the benchmark, such as `--credentials 100000` or `--nodes 1`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Events for many webhooks, beside a bare loop that sends the same requests.
    #[command(disable_help_flag = true)]
    Webhooks {
        /// Handed to the benchmark, such as `--receivers 200` or `--events 50`.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
}

/// Builds what is needed and measures. The exit code tells whether everything was measured, not who was faster.
pub fn run(bench: &Bench) -> ExitCode {
    match bench {
        Bench::Raft { args } => ended(raft(args)),
        Bench::Rotate { args } => ended(with_cluster("bench-rotate", &[POSTGRES], args)),
        Bench::Feed { args } => ended(with_cluster("bench-feed", &[NATS], args)),
        Bench::Gate { args } => ended(with_cluster("bench-gate", &[POSTGRES, PGBOUNCER], args)),
        Bench::Size { args } => ended(with_cluster("bench-size", &[], args)),
        Bench::Webhooks { args } => ended(with_cluster("bench-webhooks", &[], args)),
        Bench::Lease { args } => ended(with_cluster("bench-lease", &[POSTGRES, OPENBAO], args)),
    }
}

fn raft(args: &[String]) -> Result<()> {
    let mut bench = prepared(&release::build()?)?;
    bench.args(args);
    succeed(&mut bench).context("not everything could be measured")
}

/// Builds and runs a binary of `benches/cluster`.
fn with_cluster(program: &str, needs: &[Tools], args: &[String]) -> Result<()> {
    let variables = tools::install(&needs.concat())?;
    let packages = ["--package", "revolve", "--package", "benches", "--bin", "revolve", "--bin", program];
    succeed(cargo().env_remove("CARGO_TARGET_DIR").args(["build", "--release"]).args(packages))?;
    let built = root().join("target/release");
    let mut bench = Command::new(built.join(program));
    bench.env("REVOLVE_BIN", built.join("revolve")).envs(variables);
    succeed(bench.args(args)).context("not everything could be measured")
}

/// The benchmark with what it needs, for this build of `revolve`.
fn prepared(revolve: &Path) -> Result<Command> {
    tools::install(ETCD)?;
    let etcd = tools::on_path("etcd").context("`etcd` is not on the PATH")?;
    let folder = root().join("benches/raft");
    let mut build = cargo();
    // A target folder chosen for the workspace is not for this package: it is a workspace of its own.
    build.current_dir(&folder).env_remove("CARGO_TARGET_DIR").args(["build", "--release"]);
    succeed(&mut build)?;
    let mut bench = Command::new(folder.join("target/release/raft-bench"));
    bench.arg("--revolve").arg(revolve).arg("--etcd").arg(etcd);
    bench.arg("--folder").arg(root().join("target/bench/raft"));
    Ok(bench)
}
