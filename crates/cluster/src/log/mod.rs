//! Log stores: [`DiskLog`] for real nodes, and an in-memory log with volatile and durable copies for simulations.

pub(crate) mod acked_positions;
mod codec;
mod disk_log;
pub(crate) mod durable_mark;
mod flusher;
mod memory;
mod monitor;
mod preallocate;
mod repair;
#[cfg(test)]
pub(crate) mod tests;

use std::ops::{Bound, RangeBounds};

pub(crate) use acked_positions::AckedPositions;
pub(crate) use disk_log::DiskLog;
pub(crate) use memory::MemoryLog;
pub(crate) use monitor::{LogChunk, LogMonitor};

/// Maximum size of the entries in one replication read. tonic's default message limit is 4 MiB.
const MAX_READ_BYTES: usize = 2 * 1024 * 1024;

/// Converts `range` to an inclusive start and an exclusive end.
fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end.max(start))
}
