//! Virtual time and tasks of a simulation. Nothing here may be called outside [`run`].

use std::time::Duration;

use openraft::{AsyncRuntime as _, Instant as _};
use openraft_rt_sim::{SimInstant, SimRuntime};

/// Runs `world` to completion. The same seed and world always produce the same events.
pub fn run<T>(seed: u64, world: impl Future<Output = T>) -> T {
    SimRuntime::with_seed(seed).block_on(world)
}

/// Virtual time since the start of the simulation.
#[must_use]
pub fn elapsed() -> Duration {
    SimInstant::now().elapsed_since_start()
}

pub async fn sleep(duration: Duration) {
    SimRuntime::sleep(duration).await;
}

pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    drop(SimRuntime::spawn(task));
}

/// Waits for `future`, and returns `None` after `timeout`.
pub async fn with_timeout<T>(timeout: Duration, future: impl Future<Output = T> + Send) -> Option<T> {
    SimRuntime::timeout(timeout, future).await.ok()
}
