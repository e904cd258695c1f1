//! Logs each TLS refusal once a minute per address and reason, so that a blocked client cannot fill the logs.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// How often the same refusal is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of distinct refusals tracked. Further ones are not logged until some expire.
const MAX_TRACKED: usize = 1_024;

#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<BTreeMap<(Option<IpAddr>, &'static str), Instant>>);

impl LogThrottle {
    /// Returns whether to log this refusal, which is at most once a minute, and records it as logged.
    pub fn should_log(&self, from: Option<IpAddr>, code: &'static str) -> bool {
        let now = Instant::now();
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_old = |logged_at: &Instant| now.duration_since(*logged_at) >= LOG_INTERVAL;
        if logged.get(&(from, code)).is_some_and(|logged_at| !is_old(logged_at)) {
            return false;
        }
        if logged.len() >= MAX_TRACKED {
            logged.retain(|_, logged_at| !is_old(logged_at));
        }
        let has_room = logged.len() < MAX_TRACKED;
        if has_room {
            logged.insert((from, code), now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_refusal_is_logged_once_and_distinct_refusals_are_bounded() {
        let throttle = LogThrottle::default();
        let from = |n: u32| Some(IpAddr::from(n.to_be_bytes()));
        assert!(throttle.should_log(from(1), "tls_expired") && !throttle.should_log(from(1), "tls_expired"));
        assert!(throttle.should_log(from(1), "tls_revoked") && throttle.should_log(from(2), "tls_expired"));
        let logged = (0..2_000).filter(|n| throttle.should_log(from(n + 10), "tls_expired")).count();
        assert_eq!(logged, MAX_TRACKED - 3);
    }
}
