//! Decides when a failed request is repeated.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    time::Duration,
};

use tokio::time::Instant;

use crate::error::ReconcileError;

const MIN_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);
/// Revolve records each refusal in its audit log, so a lasting one is repeated rarely.
const MAX_DELAY_AFTER_REFUSAL: Duration = Duration::from_secs(3_600);

/// A request is repeated at once when its inputs change, and otherwise after a tenth of the time that it has been failing.
#[derive(Default)]
pub(super) struct RetryTimer(Option<Failure>);

struct Failure {
    inputs: u64,
    since: Instant,
    due: Instant,
}

impl RetryTimer {
    pub fn due(&self) -> Option<Instant> {
        self.0.as_ref().map(|failure| failure.due)
    }

    pub fn is_due(&self, inputs: u64, now: Instant) -> bool {
        self.0.as_ref().is_none_or(|failure| failure.inputs != inputs || failure.due <= now)
    }

    pub fn record(&mut self, inputs: u64, error: Option<&ReconcileError>, now: Instant) {
        let since = self.0.as_ref().map_or(now, |failure| failure.since);
        self.0 = error.map(|error| {
            let is_refusal = matches!(
                error,
                ReconcileError::Revolve(
                    revolve_client::Error::Refused(_) | revolve_client::Error::PermissionDenied(_)
                )
            );
            let max_delay =
                if is_refusal && !error.is_transient() { MAX_DELAY_AFTER_REFUSAL } else { MAX_DELAY };
            Failure { inputs, since, due: now + ((now - since) / 10).clamp(MIN_DELAY, max_delay) }
        });
    }
}

pub(super) fn hash_inputs(inputs: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    inputs.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_slow_down_unless_the_inputs_change() {
        let (mut timer, start) = (RetryTimer::default(), Instant::now());
        let error = ReconcileError::blocked("TargetUnavailable", "down");
        for (failing_s, delay_s) in [(0, 1), (50, 5), (9_000, 30)] {
            let now = start + Duration::from_secs(failing_s);
            timer.record(1, Some(&error), now);
            assert_eq!(timer.due(), Some(now + Duration::from_secs(delay_s)));
            assert!(!timer.is_due(1, now) && timer.is_due(2, now));
        }
        timer.record(1, None, start);
        assert!(timer.is_due(1, start));
    }
}
