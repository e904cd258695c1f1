//! Makes long computations yield, so that other calls are served and cancelled work stops.

use std::time::{Duration, Instant};

use tokio::runtime::{Handle, RuntimeFlavor};

/// How long a computation may run before it yields.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// Yields periodically during a computation that runs in many small parts on the async runtime.
pub(crate) struct YieldTimer(Instant);

impl YieldTimer {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// Call this after each part. If the request was cancelled, the computation stops here.
    pub(crate) async fn yield_if_due(&mut self) {
        if self.0.elapsed() >= TIME_SLICE {
            tokio::task::yield_now().await;
            self.0 = Instant::now();
        }
    }
}

/// Runs a computation that cannot be split, and moves this thread's other tasks to another thread meanwhile.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    let is_multi_thread =
        Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_multi_thread { tokio::task::block_in_place(work) } else { work() }
}
