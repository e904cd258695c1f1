//! Tracks when this node last heard from a leader. Raft's metrics cannot tell: they report the last leader until it is
//! replaced, and with pre-vote a node stays in the old term for as long as its peers do not respond.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

#[derive(Debug)]
pub(crate) struct LastHeartbeat {
    since: Instant,
    /// Milliseconds after `since`; [`NEVER`] before the first heartbeat.
    last_ms: AtomicU64,
}

const NEVER: u64 = u64::MAX;

impl Default for LastHeartbeat {
    fn default() -> Self {
        Self { since: Instant::now(), last_ms: AtomicU64::new(NEVER) }
    }
}

impl LastHeartbeat {
    pub(crate) fn record(&self) {
        self.last_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    /// Whether the last heartbeat is no older than `age`.
    pub(crate) fn is_within(&self, age: Duration) -> bool {
        let last = self.last_ms.load(Ordering::Relaxed);
        last != NEVER && u128::from(self.elapsed_ms().saturating_sub(last)) <= age.as_millis()
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(NEVER - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recorded_and_recent_heartbeat_counts() {
        let hour = Duration::from_secs(3_600);
        let heartbeat = LastHeartbeat::default();
        assert!(!heartbeat.is_within(hour));
        heartbeat.record();
        assert!(heartbeat.is_within(hour));
        let hour_ago =
            LastHeartbeat { since: Instant::now().checked_sub(hour).unwrap(), last_ms: AtomicU64::new(0) };
        assert!(!hour_ago.is_within(hour / 2));
        assert!(hour_ago.is_within(hour * 2));
    }
}
