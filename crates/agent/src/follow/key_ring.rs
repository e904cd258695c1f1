//! Brings a key ring up to date. A ring can change while its current version stays the same, so it is read again after
//! every event, and at startup.

use std::time::Duration;

use revolve_client::{Client, ReceiptStage};

use super::{
    FeedFollower, ValueSink,
    install::{InstallOutcome, REVOKED_FETCH_TIMEOUT},
};
use crate::{
    AgentError,
    fetch::FetchResult,
    pending::{PendingWork, to_ranges},
};

impl<H: ValueSink> FeedFollower<H> {
    pub(super) async fn install_ring(
        &mut self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        mut fetched: Option<FetchResult>,
    ) -> Result<InstallOutcome, AgentError> {
        let installed = self.sink.installed(name);
        let is_revoked = self.has_revoked_value(name, pending);
        let is_working = installed.is_some_and(|installed| installed.is_in_use) && !is_revoked;
        if is_working && pending.is_ring_current {
            return Ok(InstallOutcome::InUse);
        }
        if fetched.is_none() && is_working && self.sink.is_disruptive(name) {
            // Only a ring that changes something needs a turn. It is read again after the wait.
            if !pending.awaits_turn {
                let result = self.fetch_or_reuse(client, name, pending, Duration::MAX).await?;
                let is_change = matches!(&result, FetchResult::Value(ring) if self.sink.is_changed_by(ring));
                fetched = (!is_change).then_some(result);
            }
            if fetched.is_none()
                && let Some(outcome) = self.wait_for_turn(client, name).await?
            {
                return Ok(outcome);
            }
        }
        let limit = if is_revoked { REVOKED_FETCH_TIMEOUT } else { Duration::MAX };
        let fetched = match fetched {
            Some(fetched) => fetched,
            None => self.fetch_or_reuse(client, name, pending, limit).await?,
        };
        let version = installed.map(|installed| installed.version);
        let outcome = self.apply_fetch_result(name, pending, fetched, version, is_revoked).await?;
        // A revoked key must not stay because the smaller ring could not be rendered.
        if matches!(outcome, InstallOutcome::Failed(_))
            && self.has_revoked_value(name, pending)
            && let Err(cause) = self.sink.withdraw(name).await
        {
            tracing::error!(credential = name, "failed to withdraw the revoked key: {cause}");
        }
        Ok(outcome)
    }

    /// Acknowledges the staged key for an application that cannot restart without a current key. Otherwise the two
    /// would wait for each other. The revocation stays unacknowledged.
    pub(super) async fn unblock_replacement(
        &self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
    ) -> Result<(), AgentError> {
        let ranges = to_ranges(&pending.staged_revisions);
        if self.sink.lacks_key(name) && self.acknowledge(client, ReceiptStage::Enforced, &ranges, "").await? {
            pending.revisions = &pending.revisions - &std::mem::take(&mut pending.staged_revisions);
        }
        Ok(())
    }
}
