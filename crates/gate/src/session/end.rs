//! The end of a session or a login, with its reason.

use std::sync::OnceLock;

use tokio_util::sync::CancellationToken;

use crate::Refusal;

#[derive(Debug, Default)]
pub(super) struct End {
    why: OnceLock<Refusal>,
    reached: CancellationToken,
}

impl End {
    /// The first reason counts. Returns whether this is it.
    pub fn set(&self, why: Refusal) -> bool {
        let is_first = self.why.set(why).is_ok();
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
