//! Capped exponential backoff, computed from the model's count of attempts.

use std::time::Duration;

use backoff::{ExponentialBackoffBuilder, backoff::Backoff as _};
use model::{process::attempt::FailureClass, time::Span};

/// Varies a delay by up to this fraction, so that retries do not hit a recovering target together.
const JITTER: f64 = 0.25;
/// Every delay reaches its cap within this many doublings.
const DOUBLINGS: u32 = 16;

/// Returns the retry delay for a failure of `class` that follows `count` failed attempts. `random`, between 0 and 1,
/// determines the jitter.
#[must_use]
pub fn delay(count: u32, class: FailureClass, random: f64) -> Span {
    let (first, cap) = bounds(class);
    let nominal = exponential_delay(first, cap, count);
    let wait = nominal.mul_f64(1.0 + JITTER * (2.0 * random.clamp(0.0, 1.0) - 1.0)).min(cap);
    Span(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX))
}

/// Returns the delay after `count` earlier failures. Callers add their own jitter, which keeps simulations
/// deterministic.
#[must_use]
pub fn exponential_delay(first: Duration, cap: Duration, count: u32) -> Duration {
    let mut schedule = ExponentialBackoffBuilder::new()
        .with_initial_interval(first)
        .with_max_interval(cap)
        .with_multiplier(2.0)
        .with_randomization_factor(0.0)
        .with_max_elapsed_time(None)
        .build();
    (0..count.min(DOUBLINGS)).for_each(|_| {
        schedule.next_backoff();
    });
    schedule.current_interval
}

/// Returns the initial and the maximum delay.
const fn bounds(class: FailureClass) -> (Duration, Duration) {
    match class {
        FailureClass::Retryable => (Duration::from_millis(500), Duration::from_secs(300)),
        // These retries are cheap and unlimited. The cap bounds how late we notice a recovery.
        FailureClass::Unreachable => (Duration::from_millis(500), Duration::from_secs(60)),
        // Retried only where giving up is not allowed, and slowly, to avoid locking the account.
        FailureClass::RejectedByTarget | FailureClass::WrongCredential | FailureClass::Permanent => {
            (Duration::from_secs(15), Duration::from_secs(900))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_within_the_jitter_and_stop_at_the_cap() {
        let delays =
            |random| [0, 1, 2, 40, u32::MAX].map(|count| delay(count, FailureClass::Unreachable, random).0);
        assert_eq!(delays(0.5), [500, 1_000, 2_000, 60_000, 60_000]);
        assert_eq!(delays(0.0), [375, 750, 1_500, 45_000, 45_000]);
        assert_eq!(delays(1.0), [625, 1_250, 2_500, 60_000, 60_000]);
        assert!(delay(u32::MAX, FailureClass::Permanent, 1.0) <= model::caps::RETRY_MAX);
    }
}
