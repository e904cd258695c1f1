//! Brings one credential up to date: waits for a turn, fetches the newest value and hands it to the sink.

use std::{collections::BTreeMap, time::Duration};

use client::{Client, Error};

use super::{Follower, Identity, ValueSink};
use crate::{
    agent::{
        fetch::{FetchResult, fetch},
        pending::PendingWork,
    },
    exit::CommandError,
};

/// How long a revoked value may stay while a newer one is asked for.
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
    /// Fetches and stages all missing values, so that no credential is acknowledged, and no check runs, before the application
    /// can start. Returns what it has fetched.
    pub(super) async fn stage_missing(
        &mut self,
        client: &Client,
        pending: &mut [(String, PendingWork)],
    ) -> Result<BTreeMap<String, FetchResult>, CommandError> {
        let mut fetched = BTreeMap::new();
        for (name, due) in pending.iter_mut().filter(|(name, _)| self.holder.is_missing(name)) {
            let result = self.fetch(client, name, due, Duration::MAX).await?;
            if let FetchResult::Value(value) = &result {
                due.note_switch(self.holder.held(name).map(|held| held.version), value.version);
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
        due: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<InstallOutcome, CommandError> {
        let held = self.holder.held(name);
        let is_gone = held.is_some_and(|held| due.gone.contains(&held.version));
        let is_behind = held.zip(due.current).is_some_and(|(held, current)| held.version != current);
        // An application that has failed on its value has nothing to lose by a restart, and needs no turn.
        let is_working = held.is_some_and(|held| held.is_in_use) && !is_gone;
        if is_working && !is_behind && !due.is_unsure {
            return Ok(InstallOutcome::InUse);
        }
        // The value is fetched after the turn: an abort also ends the wait, and may do so before its events arrive.
        if fetched.is_none()
            && is_working
            && is_behind
            && let Some(waiting) = self.wait_for_turn(client, name).await?
        {
            return Ok(waiting);
        }
        let fetched = match fetched {
            Some(fetched) => fetched,
            None => self.fetch(client, name, due, if is_gone { GONE_WITHIN } else { Duration::MAX }).await?,
        };
        match fetched {
            FetchResult::Value(value) => {
                due.note_switch(held.map(|held| held.version), value.version);
                match self.holder.take(&value).await {
                    Ok(()) => Ok(InstallOutcome::InUse),
                    Err(why) => {
                        let why = value.hide_in(&why);
                        due.value = Some(value);
                        Ok(InstallOutcome::Failed(why))
                    }
                }
            }
            FetchResult::None => {
                tracing::warn!(credential = name, "the cluster has no newer valid value; waiting for one");
                if held.is_some() && !is_gone {
                    return Ok(InstallOutcome::Waits);
                }
                Ok(self
                    .holder
                    .lose(name)
                    .await
                    .map_or_else(InstallOutcome::Failed, |()| InstallOutcome::InUse))
            }
            FetchResult::Away(error) => {
                if is_gone && let Err(why) = self.holder.lose(name).await {
                    tracing::error!(credential = name, "the value is revoked: {why}");
                }
                if needs_new_client(&error) {
                    return Err(error.into());
                }
                tracing::warn!(credential = name, %error, "the newest value cannot be read yet");
                Ok(InstallOutcome::Waits)
            }
        }
    }

    /// Returns the value whose installation has failed, or else the newest. Fails if retrying is useless and nothing runs yet.
    async fn fetch(
        &self,
        client: &Client,
        name: &str,
        due: &mut PendingWork,
        within: Duration,
    ) -> Result<FetchResult, Error> {
        if let Some(value) = due.value.take() {
            return Ok(FetchResult::Value(value));
        }
        match fetch(client, name, within).await {
            FetchResult::Away(error) if !error.is_transient() && !self.holder.is_serving() => Err(error),
            fetched @ (FetchResult::Value(_) | FetchResult::None | FetchResult::Away(_)) => Ok(fetched),
        }
    }

    /// Returns `None` when this instance may restart. While the old login works, only the cluster grants that, never an error.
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

/// Whether another token or certificate may help. Their files are read again for a new client.
const fn needs_new_client(error: &Error) -> bool {
    matches!(error, Error::Unauthenticated(_) | Error::Certificate { .. })
}
