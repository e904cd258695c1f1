//! Lets openraft run on the virtual time and the tasks of [`super::time`].

use std::{
    future::ready,
    io,
    ops::{Add, AddAssign, Sub, SubAssign},
    pin::Pin,
    time::Duration,
};

use futures::{
    FutureExt as _,
    channel::oneshot,
    future::{Either, Map, Select, select},
};
use openraft::{AsyncRuntime, Instant, impls::TokioRuntime};
use rand::rngs::SmallRng;

use super::{
    time::{self, Timer},
    watch::OrderedWatch,
};

/// The clock's reading at the start, so that earlier instants exist too.
const START: Duration = Duration::from_hours(24 * 365);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SimInstant(Duration);

impl Instant for SimInstant {
    fn now() -> Self {
        Self(START + time::elapsed())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the deadline has passed")]
pub(crate) struct TimeoutError;

type RaceResult<R, F> = Either<(R, Timer), ((), Pin<Box<F>>)>;

#[derive(Debug)]
pub(crate) struct SimRuntime;

impl AsyncRuntime for SimRuntime {
    type JoinError = oneshot::Canceled;
    type JoinHandle<T: Send + 'static> = oneshot::Receiver<T>;
    type Sleep = Timer;
    type Instant = SimInstant;
    type TimeoutError = TimeoutError;
    type Timeout<R, F: Future<Output = R> + Send> =
        Map<Select<Pin<Box<F>>, Timer>, fn(RaceResult<R, F>) -> Result<R, TimeoutError>>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T: Future<Output: Send + 'static> + Send + 'static>(future: T) -> Self::JoinHandle<T::Output> {
        let (sender, receiver) = oneshot::channel();
        // The handle may have been dropped.
        time::spawn(future.map(|output| drop(sender.send(output))));
        receiver
    }

    fn sleep(duration: Duration) -> Timer {
        Self::sleep_until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> Timer {
        Timer::until(deadline - SimInstant(START))
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Self::timeout_at(SimInstant::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: SimInstant, future: F) -> Self::Timeout<R, F> {
        select(Box::pin(future), Self::sleep_until(deadline)).map(|first| match first {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(TimeoutError),
        })
    }

    /// Nothing cancels a task, so one that ends without its output has panicked.
    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> SmallRng {
        time::fork_random()
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        time::run(0, future)
    }

    /// Runs `work` at once, because another thread would finish at an arbitrary moment.
    fn spawn_blocking<F: FnOnce() -> T + Send + 'static, T: Send + 'static>(
        work: F,
    ) -> impl Future<Output = io::Result<T>> + Send {
        ready(Ok(work()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_passes_the_conformance_suite_of_openraft() {
        openraft::testing::runtime::Suite::test_all_on(&mut SimRuntime);
    }
}
