//! Brings one credential up to date: waits for a turn, fetches the newest value and hands it to the sink.

use std::{collections::BTreeMap, time::Duration};

use client::{Client, Error};

use super::{Follower, Identity, ValueSink};
use crate::{
    AgentError,
    fetch::{FetchResult, fetch},
    pending::PendingWork,
};

/// How long a revoked value may stay installed while its replacement is fetched.
const GONE_WITHIN: Duration = Duration::from_secs(2);

pub(super) enum InstallOutcome {
    InUse,
    Failed(String),
    /// Needs another event from the cluster.
    Waits,
    /// Other instances switch first.
    NotItsTurn,
}

impl<H: ValueSink> Follower<H> {
    /// Fetches and stages all missing values, so that no credential is acknowledged and no check runs before the
    /// application can start. Returns the fetch results by credential.
    pub(super) async fn stage_missing(
        &mut self,
        client: &Client,
        work: &mut [(String, PendingWork)],
    ) -> Result<BTreeMap<String, FetchResult>, AgentError> {
        let mut fetched = BTreeMap::new();
        for (name, pending) in work.iter_mut().filter(|(name, _)| self.holder.is_missing(name)) {
            let result = self.fetch(client, name, pending, Duration::MAX).await?;
            if let FetchResult::Value(value) = &result {
                pending.note_switch(self.holder.held(name).map(|installed| installed.version), value.version);
            }
            fetched.insert(name.clone(), result);
        }
        let values = fetched.values().filter_map(|result| match result {
            FetchResult::Value(value) => Some(value),
            FetchResult::None | FetchResult::Away(_) => None,
        });
        self.holder.stage(&values.collect::<Vec<_>>()).await?;
        Ok(fetched)
    }

    /// Installs the newest valid version, or withdraws the value if there is none.
    pub(super) async fn bring_up(
        &mut self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<InstallOutcome, AgentError> {
        let installed = self.holder.held(name);
        let is_revoked = installed.is_some_and(|installed| pending.gone.contains(&installed.version));
        let is_behind =
            installed.zip(pending.current).is_some_and(|(installed, current)| installed.version != current);
        // An application that is already failing loses nothing by restarting, so it needs no turn.
        let is_working = installed.is_some_and(|installed| installed.is_in_use) && !is_revoked;
        if is_working && !is_behind && !pending.is_unsure {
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
                self.fetch(client, name, pending, if is_revoked { GONE_WITHIN } else { Duration::MAX })
                    .await?
            }
        };
        match fetched {
            FetchResult::Value(value) => {
                pending.note_switch(installed.map(|installed| installed.version), value.version);
                match self.holder.take(&value).await {
                    Ok(()) => Ok(InstallOutcome::InUse),
                    Err(error) => {
                        let detail = value.hide_in(&error.to_string());
                        pending.value = Some(value);
                        Ok(InstallOutcome::Failed(detail))
                    }
                }
            }
            FetchResult::None => {
                tracing::warn!(credential = name, "the cluster has no newer valid value; waiting for one");
                if installed.is_some() && !is_revoked {
                    return Ok(InstallOutcome::Waits);
                }
                Ok(self.holder.lose(name).await.map_or_else(
                    |error| InstallOutcome::Failed(error.to_string()),
                    |()| InstallOutcome::InUse,
                ))
            }
            FetchResult::Away(error) => {
                if is_revoked && let Err(cause) = self.holder.lose(name).await {
                    tracing::error!(credential = name, "failed to withdraw the revoked value: {cause}");
                }
                if needs_new_client(&error) {
                    return Err(error.into());
                }
                tracing::warn!(credential = name, %error, "failed to fetch the newest value; will retry");
                Ok(InstallOutcome::Waits)
            }
        }
    }

    /// Returns the value whose installation failed, if any, or else fetches the newest. Fails on a permanent error
    /// while no application is running yet.
    async fn fetch(
        &self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        limit: Duration,
    ) -> Result<FetchResult, Error> {
        if let Some(value) = pending.value.take() {
            return Ok(FetchResult::Value(value));
        }
        match fetch(client, name, limit).await {
            FetchResult::Away(error) if !error.is_transient() && !self.holder.is_serving() => Err(error),
            fetched @ (FetchResult::Value(_) | FetchResult::None | FetchResult::Away(_)) => Ok(fetched),
        }
    }

    /// Returns `None` when this instance may restart. While the old login works, that requires the cluster's
    /// permission, so an error never counts as a turn.
    async fn wait_for_turn(&self, client: &Client, name: &str) -> Result<Option<InstallOutcome>, Error> {
        let Identity { acknowledges, instance, .. } = &self.identity;
        let takes_turns = *acknowledges && !instance.is_empty() && self.holder.interrupts(name);
        let Some(announcement) = self.announcements.get(name).filter(|_| takes_turns) else {
            return Ok(None);
        };
        match client.take_turn(instance, announcement.revisions.1).await {
            Ok(may_switch) => Ok((!may_switch).then_some(InstallOutcome::NotItsTurn)),
            Err(error) if error.is_transient() => Ok(Some(InstallOutcome::NotItsTurn)),
            Err(error) if needs_new_client(&error) => Err(error),
            Err(error) => {
                tracing::warn!(credential = name, %error, "failed to get a turn; keeping the current value");
                Ok(Some(InstallOutcome::Waits))
            }
        }
    }
}

/// Whether another token or certificate may help. A new client rereads their files.
const fn needs_new_client(error: &Error) -> bool {
    matches!(error, Error::Unauthenticated(_) | Error::Certificate { .. })
}
