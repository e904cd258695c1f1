//! The deadline of the current step, so that it can be passed on to a remote worker.

use std::time::Duration;

use provider_sdk::Fault;
use tokio::time::{Instant, error::Elapsed, timeout_at};

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Like [`tokio::time::timeout`], but `work` can read its deadline with [`current`].
pub(crate) async fn timeout<T>(within: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    let deadline = Instant::now() + within;
    timeout_at(deadline, DEADLINE.scope(deadline, work)).await
}

/// Like [`timeout`], for a request that changes nothing.
pub(crate) async fn respond_within<T>(within: Duration, work: impl Future<Output = T>) -> Result<T, Fault> {
    let outcome = timeout(within, work).await;
    outcome.map_err(|_| Fault::unreachable(format!("no response within {} ms", within.as_millis())))
}

/// Like [`respond_within`], with half of the time that the current step has left.
pub(crate) async fn within_half_of_step<T>(work: impl Future<Output = T>) -> Result<T, Fault> {
    match current() {
        Some(deadline) => respond_within(deadline.saturating_duration_since(Instant::now()) / 2, work).await,
        None => Ok(work.await),
    }
}

/// Gives up optional work after `within`. The simulation has no Tokio runtime, and limits only the whole step.
pub(crate) async fn at_most<T>(within: Duration, work: impl Future<Output = T>) -> Option<T> {
    if tokio::runtime::Handle::try_current().is_ok() {
        timeout(within, work).await.ok()
    } else {
        Some(work.await)
    }
}

/// `None` outside of [`timeout`].
pub(crate) fn current() -> Option<Instant> {
    DEADLINE.try_with(|deadline| *deadline).ok()
}
