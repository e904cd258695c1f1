//! Signals that a session or a login has ended, and why.

use std::sync::OnceLock;

use gate_policy::Refusal;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
pub(super) struct EndSignal {
    reason: OnceLock<Refusal>,
    token: CancellationToken,
}

impl EndSignal {
    /// Signals the end. Only the first reason is kept; returns whether this call was the first.
    pub fn set(&self, reason: Refusal) -> bool {
        let is_first = self.reason.set(reason).is_ok();
        self.token.cancel();
        is_first
    }

    pub fn reason(&self) -> Option<&Refusal> {
        self.reason.get()
    }

    pub async fn wait(&self) -> Refusal {
        self.token.cancelled().await;
        self.reason().cloned().expect("the reason is set first")
    }
}
