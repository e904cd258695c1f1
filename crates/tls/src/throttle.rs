//! Logs each TLS refusal once a minute per address and reason, so that a blocked client cannot fill the logs.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// How often the same refusal is logged.
const EVERY: Duration = Duration::from_secs(60);
/// Maximum number of distinct refusals tracked. Further ones are not logged until some expire.
const KINDS: usize = 1_024;

#[derive(Debug, Default)]
pub struct Throttle(Mutex<BTreeMap<(Option<IpAddr>, &'static str), Instant>>);

impl Throttle {
    /// Returns whether to log this refusal, which is at most once a minute, and records it as logged.
    pub fn is_news(&self, from: Option<IpAddr>, code: &'static str) -> bool {
        let now = Instant::now();
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_old = |at: &Instant| now.duration_since(*at) >= EVERY;
        if logged.get(&(from, code)).is_some_and(|at| !is_old(at)) {
            return false;
        }
        if logged.len() >= KINDS {
            logged.retain(|_, at| !is_old(at));
        }
        let has_room = logged.len() < KINDS;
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
        let throttle = Throttle::default();
        let from = |n: u32| Some(IpAddr::from(n.to_be_bytes()));
        assert!(throttle.is_news(from(1), "tls_expired") && !throttle.is_news(from(1), "tls_expired"));
        assert!(throttle.is_news(from(1), "tls_revoked") && throttle.is_news(from(2), "tls_expired"));
        let logged = (0..2_000).filter(|n| throttle.is_news(from(n + 10), "tls_expired")).count();
        assert_eq!(logged, KINDS - 3);
    }
}
