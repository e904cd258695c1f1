//! Time and tasks for the reconcilers, so that a simulation can provide its own.

use std::{
    sync::LazyLock,
    time::{Duration, Instant},
};

use cluster::Cluster;
use futures::future::BoxFuture;
use model::time::{Span, Time};

pub trait ReconcileRuntime: Send + Sync + 'static {
    /// This node's best estimate of the time. It may jump when it is corrected.
    fn now(&self) -> Time;

    /// A monotonic clock for measuring durations. It counts from an arbitrary moment in the life of the process.
    fn uptime(&self) -> Duration;

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;

    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Zero when `at` has passed.
    fn time_until(&self, at: Time) -> Duration {
        to_duration(at.since(self.now()))
    }
}

/// Takes the time from the cluster, not from the wall clock.
pub struct TokioRuntime(pub Cluster);

impl ReconcileRuntime for TokioRuntime {
    fn now(&self) -> Time {
        // Work is due by the state's time, which is ahead after the cluster has run with a fast clock.
        self.0.now().max(self.0.local_state().now())
    }

    fn uptime(&self) -> Duration {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(tokio::spawn(task));
    }
}

pub(crate) const fn to_duration(span: Span) -> Duration {
    Duration::from_millis(span.0)
}
