//! Clocks: the true one, and each node's own, which may be wrong.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use cluster::sim::time;
use futures::future::BoxFuture;
use model::time::Time;
use reconcile::runtime::ReconcileRuntime;

/// The start time of every run.
pub(crate) const START: Time = Time(1_800_000_000_000);

pub(crate) fn true_time() -> Time {
    Time(START.0 + u64::try_from(time::elapsed().as_millis()).unwrap_or(u64::MAX))
}

/// A shared handle to a node's clock offset, in milliseconds. It survives the node's crashes.
#[derive(Clone, Default)]
pub(crate) struct ClockSkew(Arc<AtomicI64>);

impl ClockSkew {
    pub(crate) fn set(&self, millis: i64) {
        self.0.store(millis, Ordering::Relaxed);
    }

    /// Returns the time on the node's clock.
    pub(crate) fn now(&self) -> Time {
        Time(true_time().0.saturating_add_signed(self.0.load(Ordering::Relaxed)))
    }
}

/// The runtime of a simulated node's reconcilers.
pub(crate) struct VirtualRuntime(pub(crate) ClockSkew);

impl ReconcileRuntime for VirtualRuntime {
    fn now(&self) -> Time {
        self.0.now()
    }

    fn uptime(&self) -> Duration {
        time::elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(time::sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        time::spawn(task);
    }
}
