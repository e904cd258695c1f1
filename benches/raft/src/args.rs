//! Command-line options: what to measure, and at what scale.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// Writes sent to the leader.
    Write,
    /// Writes sent to a follower.
    Follower,
    /// Verifies from a system call trace that every acknowledged write was synced on a majority.
    Proof,
    /// The write downtime after `kill -9` of the leader.
    Failover,
    /// Restarting a node and the whole cluster with many records.
    Restart,
    /// Resident memory with many records.
    Memory,
    /// Bytes on disk after overwriting every record.
    Disk,
    /// The time for an empty node to catch up.
    Rejoin,
    /// Thousands of readers while writing.
    Readers,
}

/// Measures Revolve and etcd side by side.
#[derive(Clone, Debug, Parser)]
#[command(name = "cargo xtask bench raft")]
pub struct Args {
    /// Measure only these parts, such as `write,failover`; the default is all of them.
    #[arg(long, value_delimiter = ',', value_enum)]
    pub only: Vec<Part>,
    /// Do a short run of everything, for a first impression.
    #[arg(long)]
    pub quick: bool,
    /// Runs of each system per write step; the systems alternate.
    #[arg(long)]
    pub pairs: Option<usize>,
    /// Measured seconds of one run.
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Concurrent clients of each write step.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    pub clients: Vec<usize>,
    /// Number of records that the write steps overwrite at random; 0 makes each write create a new record.
    #[arg(long, default_value_t = 10_000)]
    pub keys: u64,
    /// Number of times to kill the leader.
    #[arg(long)]
    pub kills: Option<usize>,
    /// Records loaded for restart, memory, rejoin and readers: half of them credentials, half their schedules.
    #[arg(long)]
    pub records: Option<u64>,
    /// Number of records that are overwritten three times to measure disk usage.
    #[arg(long)]
    pub overwritten: Option<u64>,
    /// Number of concurrent readers.
    #[arg(long, default_value_t = 10_000)]
    pub readers: usize,
    /// Heartbeat interval of both systems.
    #[arg(long, default_value_t = 100)]
    pub heartbeat_ms: u64,
    /// Minimum time without a heartbeat before a follower starts an election. For etcd this is the election timeout, and for
    /// Revolve the two election settings combined.
    #[arg(long, default_value_t = 1_000)]
    pub silence_ms: u64,
    /// The `revolve` binary.
    #[arg(long)]
    pub revolve: PathBuf,
    /// The `etcd` binary.
    #[arg(long)]
    pub etcd: PathBuf,
    /// Directory for data, traces and logs during the run; it determines which disk is measured.
    #[arg(long)]
    pub folder: PathBuf,
}

impl Args {
    /// Whether `part` is to be measured.
    pub fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Runs of each system per step.
    pub fn pairs(&self) -> usize {
        self.pairs.unwrap_or(if self.quick { 1 } else { 3 })
    }

    /// How long one run is measured.
    pub fn measured(&self) -> Duration {
        Duration::from_secs(self.seconds.unwrap_or(if self.quick { 3 } else { 8 }))
    }

    /// The number of times to kill the leader.
    pub fn kills(&self) -> usize {
        self.kills.unwrap_or(if self.quick { 2 } else { 30 })
    }

    /// The number of records to load.
    pub fn records(&self) -> u64 {
        self.records.unwrap_or(if self.quick { 10_000 } else { 1_000_000 })
    }

    /// The number of records to overwrite.
    pub fn overwritten(&self) -> u64 {
        self.overwritten.unwrap_or(if self.quick { 5_000 } else { 100_000 })
    }
}
