//! Waits for a condition instead of sleeping for a fixed time.

use std::fmt::{Debug, Display};
use std::panic::Location;
use std::time::{Duration, Instant};

/// The pause between two checks is a quarter of the time waited so far, within these limits. A check usually calls an
/// unoptimised cluster, so frequent checks during a long wait would take most of a test's processor time.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The result of one check. `Some`, `Ok` and `true` mean that the condition holds.
pub trait CheckResult {
    /// The value that a successful check produces.
    type Value;

    /// Returns the value, or a description of the state that was seen instead.
    fn outcome(self) -> Result<Self::Value, String>;
}

impl<T> CheckResult for Option<T> {
    type Value = T;

    fn outcome(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_string())
    }
}

impl<T, E: Debug> CheckResult for Result<T, E> {
    type Value = T;

    fn outcome(self) -> Result<T, String> {
        self.map_err(|seen| format!("{seen:?}"))
    }
}

impl CheckResult for bool {
    type Value = ();

    fn outcome(self) -> Result<(), String> {
        self.then_some(()).ok_or_else(|| "false".to_string())
    }
}

/// Polls `check` until the condition holds, and returns its value. To include the last observed state in the failure message,
/// return `Err(state)` from `check`.
///
/// # Panics
///
/// If the condition does not hold before `within` has passed, even if a check never returns. The message includes the
/// description, the caller's location, the time waited and the last observed state.
#[track_caller]
pub fn eventually<L: CheckResult, F: AsyncFnMut() -> L>(
    what: impl Display,
    within: Duration,
    check: F,
) -> impl Future<Output = L::Value> {
    poll(what.to_string(), within, MAX_PAUSE, check, Location::caller())
}

/// Like [`eventually`], but never lengthens the pause. This is for a check that also asserts what must hold at every moment.
#[track_caller]
pub fn sample_until<L: CheckResult, F: AsyncFnMut() -> L>(
    what: impl Display,
    within: Duration,
    check: F,
) -> impl Future<Output = L::Value> {
    poll(what.to_string(), within, MIN_PAUSE, check, Location::caller())
}

async fn poll<L: CheckResult, F: AsyncFnMut() -> L>(
    what: String,
    within: Duration,
    max_pause: Duration,
    mut check: F,
    caller: &'static Location<'static>,
) -> L::Value {
    let start = Instant::now();
    let mut seen = "nothing: the first look has not returned".to_string();
    while let Some(remaining) = within.checked_sub(start.elapsed()) {
        match tokio::time::timeout(remaining, check()).await.map(CheckResult::outcome) {
            Ok(Ok(found)) => return found,
            Ok(Err(instead)) => seen = instead,
            Err(_elapsed) => break,
        }
        tokio::time::sleep((start.elapsed() / 4).clamp(MIN_PAUSE, max_pause)).await;
    }
    panic!("{caller}: waited {:.1} s for {what}; last seen: {seen}", start.elapsed().as_secs_f64());
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(100);

    async fn failure<L: CheckResult + 'static>(check: impl AsyncFnMut() -> L + 'static) -> String
    where
        L::Value: Send + 'static,
    {
        let local = tokio::task::LocalSet::new();
        let result = local
            .run_until(async {
                tokio::task::spawn_local(async { drop(eventually("the moon", SHORT, check).await) }).await
            })
            .await;
        let panic = result.expect_err("the wait panics").into_panic();
        panic.downcast_ref::<String>().expect("a formatted message").clone()
    }

    #[tokio::test]
    async fn returns_the_value_once_the_condition_holds() {
        let mut checks = 0;
        let found = eventually("the third check", Duration::from_secs(10), async || {
            checks += 1;
            (checks == 3).then_some(checks)
        })
        .await;
        assert_eq!(found, 3);
    }

    #[tokio::test]
    async fn timeout_message_includes_the_description_and_last_state() {
        let message = failure(async || Err::<(), _>("two of three")).await;
        assert!(message.contains("for the moon; last seen: \"two of three\""), "{message}");
        assert!(message.contains("eventually.rs:"), "{message}");
    }

    #[tokio::test]
    async fn check_that_never_returns_times_out() {
        let message = failure(async || std::future::pending::<bool>().await).await;
        assert!(message.contains("the first look has not returned"), "{message}");
    }
}
