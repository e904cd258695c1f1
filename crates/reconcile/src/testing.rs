//! Test fixtures that several reconcilers share.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use model::time::{Span, Time};
use node::{consensus::Consensus as _, testing::FakeCluster};

use crate::runtime::ReconcileRuntime;

/// A runtime whose `sleep` advances the fake clock instead of waiting.
pub(crate) struct InstantRuntime(pub(crate) Arc<FakeCluster>);

impl ReconcileRuntime for InstantRuntime {
    fn now(&self) -> Time {
        self.0.now()
    }

    fn uptime(&self) -> Duration {
        Duration::ZERO
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.advance(Span(u64::try_from(duration.as_millis()).unwrap()));
        Box::pin(tokio::task::yield_now())
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        drop(tokio::spawn(task));
    }
}
