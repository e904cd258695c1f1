//! Caches the keys of one issuer. Concurrent callers share one fetch, and a caller whose key is cached never waits.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

use super::{issuer::issuer_unavailable, key_set::KeySet};
use crate::error::CallError;

/// How long cached keys stay in use while the issuer is unreachable.
const KEYS_TTL: Duration = Duration::from_secs(12 * 3_600);
/// Minimum interval between two fetches, no matter how many tokens name unknown keys.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);
/// How soon the background refresh repeats a fetch that failed.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a caller waits for a fetch. Shorter than a client's request timeout.
const WAIT_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of callers waiting for one issuer, so that a slow issuer cannot lock out the workloads of others.
const MAX_WAITERS: usize = 512;

pub(super) struct KeyCache {
    status: watch::Sender<KeyCacheStatus>,
    waiter_permits: Semaphore,
}

#[derive(Default)]
struct KeyCacheStatus {
    keys: Option<(Instant, Arc<KeySet>)>,
    /// When the last fetch finished.
    last_fetch_at: Option<Instant>,
    /// The error of the last fetch, if it failed.
    failure: Option<CallError>,
    is_fetching: bool,
}

impl Default for KeyCache {
    fn default() -> Self {
        Self { status: watch::Sender::default(), waiter_permits: Semaphore::new(MAX_WAITERS) }
    }
}

impl KeyCache {
    pub(super) fn cached_keys(&self) -> Option<Arc<KeySet>> {
        let status = self.status.borrow();
        status
            .keys
            .as_ref()
            .filter(|(fetched_at, _)| fetched_at.elapsed() < KEYS_TTL)
            .map(|(_, keys)| Arc::clone(keys))
    }

    /// Returns the cached keys if they include `key_id`, and otherwise waits for the next fetch.
    pub(super) async fn get_or_fetch(
        &self,
        key_id: Option<&str>,
        fetch: impl Future<Output = Result<KeySet, CallError>> + Send + 'static,
    ) -> Result<Arc<KeySet>, CallError> {
        self.get_usable(|keys| keys.find(key_id).is_some(), fetch).await
    }

    /// Returns keys that were fetched after `outdated`.
    pub(super) async fn get_newer(
        &self,
        outdated: &Arc<KeySet>,
        fetch: impl Future<Output = Result<KeySet, CallError>> + Send + 'static,
    ) -> Result<Arc<KeySet>, CallError> {
        self.get_usable(|keys| !Arc::ptr_eq(keys, outdated), fetch).await
    }

    async fn get_usable(
        &self,
        is_usable: impl FnOnce(&Arc<KeySet>) -> bool + Send,
        fetch: impl Future<Output = Result<KeySet, CallError>> + Send + 'static,
    ) -> Result<Arc<KeySet>, CallError> {
        // Subscribe first, so that a fetch that finishes in between is not missed.
        let mut changes = self.status.subscribe();
        if let Some(keys) = self.cached_keys().filter(is_usable) {
            return Ok(keys);
        }
        let _permit = self
            .waiter_permits
            .try_acquire()
            .map_err(|_| CallError::Overloaded("calls waiting for an issuer"))?;
        self.start_fetch(fetch);
        let timed_out = || issuer_unavailable("the request to its issuer timed out");
        timeout(WAIT_TIMEOUT, changes.changed()).await.map_err(|_| timed_out())?.map_err(|_| timed_out())?;
        let failure = self.status.borrow().failure.clone();
        failure.map_or_else(|| self.cached_keys().ok_or_else(timed_out), Err)
    }

    pub(super) fn is_refresh_due(&self) -> bool {
        let status = self.status.borrow();
        let interval = status.keys.as_ref().map_or(RETRY_AFTER, |(_, keys)| keys.refresh_after);
        let pause = if status.failure.is_some() { interval.min(RETRY_AFTER) } else { interval };
        !status.is_fetching && status.last_fetch_at.is_none_or(|fetched_at| fetched_at.elapsed() >= pause)
    }

    /// Runs `fetch` in its own task, so that it outlives a caller that disconnects. Does nothing if a fetch is already
    /// running.
    pub(super) fn start_fetch(
        &self,
        fetch: impl Future<Output = Result<KeySet, CallError>> + Send + 'static,
    ) {
        let mut start_at = None;
        self.status.send_if_modified(|status| {
            if !std::mem::replace(&mut status.is_fetching, true) {
                start_at = Some(
                    status
                        .last_fetch_at
                        .map_or_else(Instant::now, |fetched_at| fetched_at + MIN_FETCH_INTERVAL),
                );
            }
            // Wake waiting callers only when a fetch finishes.
            false
        });
        let Some(start_at) = start_at else { return };
        let status = self.status.clone();
        tokio::spawn(async move {
            sleep_until(start_at).await;
            let joined = tokio::spawn(fetch).await;
            let result = joined.unwrap_or_else(|panic| Err(CallError::Internal(panic.to_string())));
            status.send_modify(|status| status.finish_fetch(result));
        });
    }
}

impl KeyCacheStatus {
    fn finish_fetch(&mut self, result: Result<KeySet, CallError>) {
        let now = Instant::now();
        (self.is_fetching, self.last_fetch_at) = (false, Some(now));
        match result {
            Ok(keys) => (self.keys, self.failure) = (Some((now, Arc::new(keys))), None),
            Err(error) => self.failure = Some(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::{pending, ready},
        sync::atomic::{AtomicUsize, Ordering},
    };

    use futures::{FutureExt as _, future::join_all};

    use super::*;

    fn keys(name: &str) -> Result<KeySet, CallError> {
        let text = format!(r#"{{"keys": [{{"kty": "OKP", "crv": "Ed25519", "kid": "{name}", "x": "AA"}}]}}"#);
        Ok(KeySet::parse(text.as_bytes()).unwrap())
    }

    fn advance_time(cache: &KeyCache, time: Duration) {
        cache.status.send_if_modified(|status| {
            let times =
                status.keys.iter_mut().map(|(fetched_at, _)| fetched_at).chain(&mut status.last_fetch_at);
            times.for_each(|fetched_at| *fetched_at -= time);
            false
        });
    }

    async fn cache_with_key(name: &str) -> KeyCache {
        let cache = KeyCache::default();
        cache.get_or_fetch(Some(name), ready(keys(name))).await.unwrap();
        cache
    }

    #[tokio::test]
    async fn waiters_share_one_fetch_and_their_number_is_limited() {
        let (cache, reads) = (KeyCache::default(), Arc::new(AtomicUsize::new(0)));
        let job = |_| {
            let reads = Arc::clone(&reads);
            let read = async move {
                reads.fetch_add(1, Ordering::SeqCst);
                keys("one")
            };
            Box::pin(tokio::task::unconstrained(cache.get_or_fetch(Some("one"), read)))
        };
        let mut jobs: Vec<_> = (0..MAX_WAITERS).map(job).collect();
        assert!(jobs.iter_mut().all(|job| job.now_or_never().is_none()));
        assert!(matches!(job(MAX_WAITERS).await, Err(CallError::Overloaded(_))));
        assert!(join_all(jobs).await.iter().all(Result::is_ok));
        assert_eq!(reads.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_cached_key_does_not_wait_for_a_fetch() {
        let cache = cache_with_key("one").await;
        assert!(!cache.is_refresh_due());
        advance_time(&cache, Duration::from_secs(300));
        assert!(cache.is_refresh_due());
        cache.start_fetch(pending());
        assert!(!cache.is_refresh_due());
        assert!(cache.get_or_fetch(Some("one"), pending()).now_or_never().unwrap().is_ok());
    }

    #[tokio::test]
    async fn cached_keys_survive_an_outage_until_their_ttl() {
        let (cache, outage) = (cache_with_key("one").await, || ready(Err(issuer_unavailable("unreachable"))));
        advance_time(&cache, KEYS_TTL - RETRY_AFTER * 6);
        assert_eq!(
            cache.get_or_fetch(Some("two"), outage()).await.unwrap_err(),
            issuer_unavailable("unreachable")
        );
        cache.get_or_fetch(Some("one"), outage()).await.unwrap();
        advance_time(&cache, RETRY_AFTER * 6);
        assert!(cache.is_refresh_due());
        assert_eq!(
            cache.get_or_fetch(Some("one"), outage()).await.unwrap_err(),
            issuer_unavailable("unreachable")
        );
    }

    #[tokio::test]
    async fn a_new_key_is_fetched_after_a_pause_and_a_withdrawn_one_is_dropped() {
        let cache = cache_with_key("one").await;
        advance_time(&cache, MIN_FETCH_INTERVAL - Duration::from_millis(100));
        let earliest = cache.status.borrow().last_fetch_at.unwrap() + MIN_FETCH_INTERVAL;
        let fetched = cache.get_or_fetch(Some("two"), ready(keys("two"))).await.unwrap();
        assert!(Instant::now() >= earliest);
        assert!(
            fetched.find(Some("two")).is_some() && cache.cached_keys().unwrap().find(Some("one")).is_none()
        );
    }

    #[tokio::test]
    async fn a_key_that_is_replaced_under_the_same_id_is_fetched_once() {
        let cache = cache_with_key("one").await;
        advance_time(&cache, MIN_FETCH_INTERVAL);
        let outdated = cache.cached_keys().unwrap();
        let fetched = cache.get_newer(&outdated, ready(keys("one"))).await.unwrap();
        assert!(!Arc::ptr_eq(&fetched, &outdated));
        let shared = cache.get_newer(&outdated, pending()).now_or_never().unwrap().unwrap();
        assert!(Arc::ptr_eq(&fetched, &shared));
    }

    #[tokio::test]
    async fn a_fetch_continues_when_its_caller_disconnects() {
        let cache = KeyCache::default();
        assert!(cache.get_or_fetch(Some("one"), ready(keys("one"))).now_or_never().is_none());
        cache.get_or_fetch(Some("one"), pending()).await.unwrap();
    }
}
