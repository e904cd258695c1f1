//! Switches off the latency histograms of the Raft log, by replacing the crate `base2histogram` in this workspace.
//!
//! That crate builds 26 MiB of lookup tables for the first histogram in a process. `raft-log` always creates some, and
//! Revolve never reads them. Remove this patch once `raft-log` can do without them, or once the tables are built on demand.

/// Discards every sample.
#[derive(Debug, Default)]
pub struct Histogram;

impl Histogram {
    pub const fn record(&mut self, _sample: u64) {}

    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The fields that `raft-log` and `openraft` refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl std::fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("not recorded")
    }
}
