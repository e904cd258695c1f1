//! Limits on concurrent calls and streams.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{name::TokenName, time::Span};
use provider_sdk::http::guard::Reach;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::CallError;

#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// Shortest interval of a schedule.
    pub(crate) period_floor: Span,
    /// Calls answered at the same time: so many that read, and as many that write, so that a crowd of readers keeps no writer
    /// out. Streams are not counted.
    pub(crate) calls: usize,
    /// Calls of either kind that may wait.
    pub(crate) waiting: usize,
    /// How long they may wait.
    pub(crate) wait: Duration,
    pub(crate) streams: usize,
    pub(crate) streams_per_token: usize,
    /// How long the reader of a stream may take for the next message before the stream is ended.
    pub(crate) send_timeout: Duration,
    /// How long deliveries and receipts of consumers are gathered for one log entry.
    pub(crate) feed_linger: Duration,
    /// Where webhooks may be.
    pub(crate) reach: Reach,
    /// How often each target is asked for its sessions and rights.
    pub(crate) watch_every: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            period_floor: model::timing::PERIOD_FLOOR,
            calls: 256,
            waiting: 16_384,
            wait: Duration::from_secs(5),
            streams: 8_192,
            streams_per_token: 64,
            send_timeout: Duration::from_secs(10),
            feed_linger: Duration::from_millis(2),
            reach: Reach::default(),
            watch_every: Duration::from_millis(crate::config::Limits::default().watch_every_ms),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) reads: usize,
    pub(crate) writes: usize,
    pub(crate) waiting: usize,
    pub(crate) streams: usize,
}

/// Lets so many calls run, and so many more wait for their turn.
pub(crate) struct ConcurrencyLimit {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    max_running: usize,
    max_waiting: usize,
    max_wait: Duration,
}

impl ConcurrencyLimit {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            running: Arc::new(Semaphore::new(limits.calls)),
            waiting: Semaphore::new(limits.waiting),
            max_running: limits.calls,
            max_waiting: limits.waiting,
            max_wait: limits.wait,
        }
    }

    pub(crate) fn running(&self) -> usize {
        self.max_running.saturating_sub(self.running.available_permits())
    }

    pub(crate) fn waiting(&self) -> usize {
        self.max_waiting.saturating_sub(self.waiting.available_permits())
    }

    /// The call runs until the permit is dropped.
    pub(crate) async fn acquire(&self) -> Result<OwnedSemaphorePermit, CallError> {
        if let Ok(permit) = Arc::clone(&self.running).try_acquire_owned() {
            return Ok(permit);
        }
        let overloaded = || CallError::Overloaded("calls");
        let _place = self.waiting.try_acquire().map_err(|_| overloaded())?;
        let turn = tokio::time::timeout(self.max_wait, Arc::clone(&self.running).acquire_owned()).await;
        turn.map_err(|_| overloaded())?.map_err(|_| overloaded())
    }
}

/// Limits the open streams, of all tokens and of each.
pub(crate) struct StreamLimit {
    all: Arc<Semaphore>,
    max: usize,
    max_per_token: usize,
    by_token: ByToken,
}

type ByToken = Arc<Mutex<BTreeMap<TokenName, usize>>>;

impl StreamLimit {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            all: Arc::new(Semaphore::new(limits.streams)),
            max: limits.streams,
            max_per_token: limits.streams_per_token,
            by_token: Arc::default(),
        }
    }

    pub(crate) fn open(&self) -> usize {
        self.max.saturating_sub(self.all.available_permits())
    }

    /// The stream counts until the permit is dropped. `copies` instances share the token; each needs one stream, and a second while it
    /// reconnects.
    pub(crate) fn acquire(&self, token: &TokenName, copies: usize) -> Result<StreamPermit, CallError> {
        let of_all =
            Arc::clone(&self.all).try_acquire_owned().map_err(|_| CallError::Overloaded("streams"))?;
        let mut by_token = lock(&self.by_token);
        let open = by_token.entry(token.clone()).or_default();
        if *open >= self.max_per_token.max(2 * copies) {
            return Err(CallError::Overloaded("streams with this token"));
        }
        *open += 1;
        Ok(StreamPermit { token: token.clone(), by_token: Arc::clone(&self.by_token), _of_all: of_all })
    }
}

pub(crate) struct StreamPermit {
    token: TokenName,
    by_token: ByToken,
    _of_all: OwnedSemaphorePermit,
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        let mut by_token = lock(&self.by_token);
        if let Some(open) = by_token.get_mut(&self.token) {
            *open -= 1;
            if *open == 0 {
                by_token.remove(&self.token);
            }
        }
    }
}

fn lock(by_token: &ByToken) -> MutexGuard<'_, BTreeMap<TokenName, usize>> {
    by_token.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copies_of_a_consumer_each_have_a_stream_and_one_more_while_they_come_back() {
        let limit = StreamLimit::new(&Limits { streams: 100, streams_per_token: 2, ..Limits::default() });
        let token = "shop".parse().unwrap();
        let open = |copies, most: usize| {
            let permits: Vec<_> = std::iter::from_fn(|| limit.acquire(&token, copies).ok()).collect();
            assert_eq!(permits.len(), most, "{copies} copies");
        };
        open(0, 2);
        open(5, 10);
        assert_eq!(limit.open(), 0, "a permit that is dropped counts no more");
    }
}
