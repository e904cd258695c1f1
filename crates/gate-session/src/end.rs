//! Signals that a session or a login has ended, and why.

use std::sync::OnceLock;

use gate_policy::Refusal;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
pub(super) struct End {
    why: OnceLock<Refusal>,
    reached: CancellationToken,
}

impl End {
    /// Signals the end. Only the first reason is kept; returns whether this call was the first.
    pub fn set(&self, reason: Refusal) -> bool {
        let is_first = self.why.set(reason).is_ok();
        self.reached.cancel();
        is_first
    }

    pub fn why(&self) -> Option<&Refusal> {
        self.why.get()
    }

    pub async fn reached(&self) -> Refusal {
        self.reached.cancelled().await;
        self.why().cloned().expect("the reason is set first")
    }
}
