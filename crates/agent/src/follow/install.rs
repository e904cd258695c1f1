//! Brings one credential up to date: waits for a turn, fetches the newest value and hands it to the sink.

use std::{collections::BTreeMap, time::Duration};

use revolve_client::{Client, Error};

use super::{FeedFollower, FollowerOptions, ValueSink};
use crate::{
    AgentError,
    fetch::{FetchResult, fetch_value},
    pending::PendingWork,
};

/// How long a revoked value may stay installed while its replacement is fetched.
pub(super) const REVOKED_FETCH_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum InstallOutcome {
    InUse,
    Failed(String),
    /// Needs another event from the cluster.
    RetryLater,
    /// Other instances switch first.
    WaitingForTurn,
}

impl<H: ValueSink> FeedFollower<H> {
    /// Fetches and stages all missing values, so that no credential is acknowledged and no check runs before the
    /// application can start. Returns the fetch results by credential.
    pub(super) async fn stage_missing(
        &mut self,
        client: &Client,
        work: &mut [(String, PendingWork)],
    ) -> Result<BTreeMap<String, FetchResult>, AgentError> {
        let mut fetched = BTreeMap::new();
        for (name, pending) in work.iter_mut().filter(|(name, _)| self.sink.is_missing(name)) {
            let result = self.fetch_or_reuse(client, name, pending, Duration::MAX).await?;
            if let FetchResult::Value(value) = &result {
                pending.record_switch(
                    self.sink.installed(name).map(|installed| installed.version),
                    value.version,
                );
            }
            fetched.insert(name.clone(), result);
        }
        let values = fetched.values().filter_map(|result| match result {
            FetchResult::Value(value) => Some(value),
            FetchResult::NoValidVersion | FetchResult::Failed(_) => None,
        });
        self.sink.stage(&values.collect::<Vec<_>>()).await?;
        Ok(fetched)
    }

    /// Installs the newest valid version, or withdraws the value if there is none.
    pub(super) async fn install_newest(
        &mut self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<InstallOutcome, AgentError> {
        if self.sink.installed_ring(name).is_some() {
            return self.install_ring(client, name, pending, fetched).await;
        }
        let installed = self.sink.installed(name);
        let is_revoked = self.has_revoked_value(name, pending);
        let is_behind =
            installed.zip(pending.current).is_some_and(|(installed, current)| installed.version != current);
        // An application that is already failing loses nothing by restarting, so it needs no turn.
        let is_working = installed.is_some_and(|installed| installed.is_in_use) && !is_revoked;
        if is_working && !is_behind && !pending.needs_refetch {
            return Ok(InstallOutcome::InUse);
        }
        // Fetch only after getting the turn. An abort also ends the wait, possibly before its events arrive.
        if fetched.is_none()
            && is_working
            && is_behind
            && let Some(outcome) = self.wait_for_turn(client, name).await?
        {
            return Ok(outcome);
        }
        let fetched = match fetched {
            Some(fetched) => fetched,
            None => {
                self.fetch_or_reuse(
                    client,
                    name,
                    pending,
                    if is_revoked { REVOKED_FETCH_TIMEOUT } else { Duration::MAX },
                )
                .await?
            }
        };
        let installed = installed.map(|installed| installed.version);
        self.apply_fetch_result(name, pending, fetched, installed, is_revoked).await
    }

    /// A key that leaves its ring in an ordinary rotation does not count, because the rest of the ring must keep working.
    pub(super) fn has_revoked_value(&self, name: &str, pending: &PendingWork) -> bool {
        match self.sink.installed_ring(name) {
            Some(ring) => ring.iter().any(|version| pending.revoked_keys.contains(version)),
            None => self
                .sink
                .installed(name)
                .is_some_and(|installed| pending.invalid_versions.contains(&installed.version)),
        }
    }

    /// Installs a fetched value. Without one, withdraws the `installed` version if it is revoked.
    pub(super) async fn apply_fetch_result(
        &mut self,
        name: &str,
        pending: &mut PendingWork,
        fetched: FetchResult,
        installed: Option<u32>,
        is_revoked: bool,
    ) -> Result<InstallOutcome, AgentError> {
        match fetched {
            FetchResult::Value(value) => {
                pending.record_switch(installed, value.version);
                match self.sink.install(&value).await {
                    Ok(()) => Ok(InstallOutcome::InUse),
                    Err(error) => {
                        let detail = value.redact(&error.to_string());
                        pending.failed_value = Some(value);
                        Ok(InstallOutcome::Failed(detail))
                    }
                }
            }
            FetchResult::NoValidVersion => {
                tracing::warn!(credential = name, "the cluster has no newer valid value; waiting for one");
                if installed.is_some() && !is_revoked {
                    return Ok(InstallOutcome::RetryLater);
                }
                Ok(self.sink.withdraw(name).await.map_or_else(
                    |error| InstallOutcome::Failed(error.to_string()),
                    |()| InstallOutcome::InUse,
                ))
            }
            FetchResult::Failed(error) => {
                // A restored cluster withholds its value, so that this one is kept. It may be the only copy.
                let may_be_lost = installed.is_some() && installed == pending.unlisted_version;
                if is_revoked
                    && !may_be_lost
                    && let Err(cause) = self.sink.withdraw(name).await
                {
                    tracing::error!(credential = name, "failed to withdraw the revoked value: {cause}");
                }
                if needs_new_client(&error) {
                    return Err(error.into());
                }
                tracing::warn!(credential = name, %error, "failed to fetch the newest value; will retry");
                Ok(InstallOutcome::RetryLater)
            }
        }
    }

    /// Returns the value whose installation failed, if any, or else fetches the newest. Fails on a permanent error
    /// while no application is running yet.
    pub(super) async fn fetch_or_reuse(
        &self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        limit: Duration,
    ) -> Result<FetchResult, Error> {
        if let Some(value) = pending.failed_value.take() {
            return Ok(FetchResult::Value(value));
        }
        match fetch_value(client, name, limit).await {
            FetchResult::Failed(error) if !error.is_transient() && !self.sink.is_serving() => Err(error),
            fetched @ (FetchResult::Value(_) | FetchResult::NoValidVersion | FetchResult::Failed(_)) => {
                Ok(fetched)
            }
        }
    }

    /// Returns `None` when this instance may restart. While the old login works, that requires the cluster's
    /// permission, so an error never counts as a turn.
    pub(super) async fn wait_for_turn(
        &self,
        client: &Client,
        name: &str,
    ) -> Result<Option<InstallOutcome>, Error> {
        let FollowerOptions { acknowledges, instance, .. } = &self.options;
        let takes_turns = *acknowledges && !instance.is_empty() && self.sink.is_disruptive(name);
        let Some(announcement) = self.announcements.get(name).filter(|_| takes_turns) else {
            return Ok(None);
        };
        match client.take_turn(instance, announcement.revisions.1).await {
            Ok(may_switch) => Ok((!may_switch).then_some(InstallOutcome::WaitingForTurn)),
            Err(error) if error.is_transient() => Ok(Some(InstallOutcome::WaitingForTurn)),
            Err(error) if needs_new_client(&error) => Err(error),
            Err(error) => {
                tracing::warn!(credential = name, %error, "failed to get a turn; keeping the current value");
                Ok(Some(InstallOutcome::RetryLater))
            }
        }
    }
}

/// Whether another token or certificate may help. A new client rereads their files.
const fn needs_new_client(error: &Error) -> bool {
    matches!(error, Error::Unauthenticated(_) | Error::Certificate { .. })
}
