//! Limits on concurrent calls and streams.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{name::TokenName, time::Span};
use provider_sdk::http::guard::AddressGuard;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::CallError;

#[derive(Clone, Debug)]
pub struct ServiceLimits {
    /// Shortest interval of a schedule.
    pub period_floor: Span,
    /// The maximum number of concurrent calls. Reads and writes each get this many slots, so that readers cannot starve
    /// writers. Streams are not counted.
    pub max_concurrent_calls: usize,
    /// The maximum number of reads, and of writes, that wait for a slot.
    pub max_waiting_calls: usize,
    /// How long a call may wait for a slot.
    pub max_call_wait: Duration,
    pub max_streams: usize,
    pub streams_per_token: usize,
    /// How long a reader may take to accept the next message before its stream is closed.
    pub send_timeout: Duration,
    /// How long deliveries and receipts are batched for one log entry.
    pub feed_linger: Duration,
    /// The addresses that webhooks may point to.
    pub allowed_addresses: AddressGuard,
    /// How often each target's sessions and rights are sampled.
    pub survey_interval: Duration,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        Self {
            period_floor: model::timing::PERIOD_FLOOR,
            max_concurrent_calls: 256,
            max_waiting_calls: 16_384,
            max_call_wait: Duration::from_secs(5),
            max_streams: 8_192,
            streams_per_token: 64,
            send_timeout: Duration::from_secs(10),
            feed_linger: Duration::from_millis(2),
            allowed_addresses: AddressGuard::default(),
            survey_interval: Duration::from_millis(crate::config::LimitsConfig::default().watch_every_ms),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceLoad {
    pub(crate) reads: usize,
    pub(crate) writes: usize,
    pub(crate) waiting: usize,
    pub streams: usize,
    pub(crate) counted_secret_reads: u64,
}

/// Limits the number of running calls, and of calls that wait for a slot.
pub(crate) struct ConcurrencyLimit {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    max_running: usize,
    max_waiting: usize,
    max_wait: Duration,
}

impl ConcurrencyLimit {
    pub(crate) fn new(limits: &ServiceLimits) -> Self {
        Self {
            running: Arc::new(Semaphore::new(limits.max_concurrent_calls)),
            waiting: Semaphore::new(limits.max_waiting_calls),
            max_running: limits.max_concurrent_calls,
            max_waiting: limits.max_waiting_calls,
            max_wait: limits.max_call_wait,
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.max_running.saturating_sub(self.running.available_permits())
    }

    pub(crate) fn waiting(&self) -> usize {
        self.max_waiting.saturating_sub(self.waiting.available_permits())
    }

    /// The call holds its slot until the permit is dropped.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, CallError> {
        if let Ok(permit) = Arc::clone(&self.running).try_acquire_owned() {
            return Ok(permit);
        }
        let overloaded = || CallError::Overloaded("calls");
        let _queue_slot = self.waiting.try_acquire().map_err(|_| overloaded())?;
        let acquired = tokio::time::timeout(self.max_wait, Arc::clone(&self.running).acquire_owned()).await;
        acquired.map_err(|_| overloaded())?.map_err(|_| overloaded())
    }
}

/// Limits the number of open streams, in total and per token.
pub struct StreamLimit {
    total: Arc<Semaphore>,
    max: usize,
    max_per_token: usize,
    by_token: StreamCountsByToken,
}

type StreamCountsByToken = Arc<Mutex<BTreeMap<TokenName, usize>>>;

impl StreamLimit {
    pub fn new(limits: &ServiceLimits) -> Self {
        Self {
            total: Arc::new(Semaphore::new(limits.max_streams)),
            max: limits.max_streams,
            max_per_token: limits.streams_per_token,
            by_token: Arc::default(),
        }
    }

    pub fn open_count(&self) -> usize {
        self.max.saturating_sub(self.total.available_permits())
    }

    /// The stream counts until the permit is dropped. `instances` is the number of consumer instances that share the
    /// token; each needs one stream, and a second one while it reconnects.
    pub fn acquire(&self, token: &TokenName, instances: usize) -> Result<StreamPermit, CallError> {
        let total_permit =
            Arc::clone(&self.total).try_acquire_owned().map_err(|_| CallError::Overloaded("streams"))?;
        let mut by_token = lock_counts(&self.by_token);
        let open = by_token.entry(token.clone()).or_default();
        if *open >= self.max_per_token.max(2 * instances) {
            return Err(CallError::Overloaded("streams with this token"));
        }
        *open += 1;
        Ok(StreamPermit {
            token: token.clone(),
            by_token: Arc::clone(&self.by_token),
            _total_permit: total_permit,
        })
    }
}

pub struct StreamPermit {
    token: TokenName,
    by_token: StreamCountsByToken,
    _total_permit: OwnedSemaphorePermit,
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut by_token = lock_counts(&self.by_token);
        if let Some(open) = by_token.get_mut(&self.token) {
            *open -= 1;
            if *open == 0 {
                by_token.remove(&self.token);
            }
        }
    }
}

fn lock_counts(by_token: &StreamCountsByToken) -> MutexGuard<'_, BTreeMap<TokenName, usize>> {
    by_token.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_instance_of_a_consumer_may_open_two_streams() {
        let limit = StreamLimit::new(&ServiceLimits {
            max_streams: 100,
            streams_per_token: 2,
            ..ServiceLimits::default()
        });
        let token = "shop".parse().unwrap();
        let open = |instances, expected: usize| {
            let permits: Vec<_> = std::iter::from_fn(|| limit.acquire(&token, instances).ok()).collect();
            assert_eq!(permits.len(), expected, "{instances} instances");
        };
        open(0, 2);
        open(5, 10);
        assert_eq!(limit.open_count(), 0, "dropped permits are released");
    }
}
