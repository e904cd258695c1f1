//! The in-memory status of polled tokens. It is not replicated, so another node sends the same tokens again.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

/// Unacknowledged events are redelivered after this long.
const REDELIVER_AFTER: Duration = Duration::from_secs(10);
/// How long the result for a companion token is kept while its primary token is unacknowledged.
const RESULT_RETENTION: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PolledTokenStatus {
    /// Fetched, but not yet acknowledged or rejected.
    Outstanding,
    Acknowledged,
    Rejected,
}

#[derive(Default)]
pub(crate) struct PolledTokens(Mutex<BTreeMap<String, (PolledTokenStatus, Instant)>>);

impl PolledTokens {
    pub(super) fn get(&self, id: &str) -> Option<PolledTokenStatus> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.get(id).filter(|(_, expires_at)| *expires_at > Instant::now()).map(|(status, _)| *status)
    }

    pub(super) fn set(&self, ids: Vec<String>, status: PolledTokenStatus) {
        let now = Instant::now();
        let expires_at =
            now + if status == PolledTokenStatus::Outstanding { REDELIVER_AFTER } else { RESULT_RETENTION };
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, (_, expires_at)| *expires_at > now);
        entries.extend(ids.into_iter().map(|id| (id, (status, expires_at))));
    }
}
