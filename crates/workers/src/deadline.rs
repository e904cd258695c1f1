//! The deadline of the current step, so that it can be passed on to a remote worker.

use std::time::Duration;

use tokio::time::{Instant, error::Elapsed, timeout_at};

tokio::task_local! {
    static DEADLINE: Instant;
}

/// Like [`tokio::time::timeout`], but `work` can read its deadline with [`current`].
pub(crate) async fn timeout<T>(within: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    let deadline = Instant::now() + within;
    timeout_at(deadline, DEADLINE.scope(deadline, work)).await
}

/// `None` outside of [`timeout`].
pub(crate) fn current() -> Option<Instant> {
    DEADLINE.try_with(|deadline| *deadline).ok()
}
