//! Brings the credentials up to date: asks to restart, fetches the newest values and hands them to the sink.

use std::{collections::BTreeMap, time::Duration};

use revolve_client::{Client, Error, proto::ReportStateRequest};
use tokio::time::{sleep, timeout};

use super::{FeedFollower, ValueSink};
use crate::{
    AgentError,
    decision::{HeldValue, InstallDecision, ValueProgress},
    fetch::{FetchResult, fetch_value},
    pending::PendingWork,
};

/// How long a revoked value may stay installed while its replacement is fetched.
pub(super) const REVOKED_FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an application that has no value waits for its state to be reported.
const START_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the program's start is delayed, so that a worker that searches for its session can connect to the target first.
const SEARCH_HEAD_START: Duration = Duration::from_millis(750);

pub(super) enum InstallOutcome {
    InUse,
    Failed(String),
    /// No new value could be fetched. The fetch is repeated after a backoff, or at the next event.
    RetryLater,
    /// Other instances switch first.
    RestartRefused,
}

impl<H: ValueSink> FeedFollower<H> {
    pub(super) fn held_value(&self, name: &str, pending: &PendingWork) -> HeldValue {
        let installed = self.sink.installed(name);
        let is_in_use = installed.is_some_and(|installed| installed.is_in_use);
        let has_failed = !is_in_use && pending.failure.is_some();
        let progress = if installed.is_none() || has_failed || self.has_revoked_value(name, pending) {
            ValueProgress::Unusable
        } else if !is_in_use {
            ValueProgress::Installing
        } else if self.sink.remaining_grace(name).is_zero() {
            ValueProgress::InUse
        } else {
            ValueProgress::InGracePeriod
        };
        let is_behind =
            installed.zip(pending.current).is_some_and(|(installed, current)| installed.version != current);
        HeldValue {
            progress,
            is_outdated: self.must_compare(name, pending)
                || is_behind && self.sink.installed_ring(name).is_none(),
            // The version that halted the rollout may break an application that only reloads, so that one asks too.
            needs_restart: self.is_known_instance()
                && (self.sink.is_disruptive(name) || pending.has_started_behind())
                && !self.sink.lacks_key(name),
        }
    }

    /// Whether the value must be fetched to find out if it has changed. A key ring can change without a new current version.
    fn must_compare(&self, name: &str, pending: &PendingWork) -> bool {
        if self.sink.installed_ring(name).is_some() {
            !pending.is_ring_current
        } else {
            pending.needs_refetch
        }
    }

    /// Decides which credentials to install, and returns what was fetched for them. The values that the application starts
    /// or restarts with are staged together, so that one restart is enough.
    pub(super) async fn fetch_changes(
        &mut self,
        client: &Client,
        work: &mut BTreeMap<String, PendingWork>,
    ) -> Result<BTreeMap<String, FetchResult>, AgentError> {
        let (mut fetched, mut outdated) = (BTreeMap::new(), Vec::new());
        for (name, pending) in work.iter_mut() {
            let was_refused = std::mem::take(&mut pending.awaits_restart);
            match self.held_value(name, pending).decide() {
                InstallDecision::Keep if pending.has_new_event => self.sink.restore_files(name),
                InstallDecision::Keep => {}
                InstallDecision::AskFirst if was_refused || !self.must_compare(name, pending) => {
                    outdated.push(name.clone())
                }
                decision @ (InstallDecision::AskFirst | InstallDecision::Install) => {
                    let result = self.fetch_or_reuse(client, name, pending, Duration::MAX).await?;
                    if decision == InstallDecision::AskFirst
                        && matches!(&result, FetchResult::Value(it) if self.sink.is_changed_by(it))
                    {
                        outdated.push(name.clone());
                    } else {
                        fetched.insert(name.clone(), result);
                    }
                }
            }
        }
        // A value that is replaced without asking may have ended, which must not earn a restart for another one.
        let is_changing =
            fetched.values().any(|it| matches!(it, FetchResult::Value(it) if self.sink.is_changed_by(it)));
        let allowed = if outdated.is_empty() || is_changing {
            Vec::new()
        } else {
            self.ask_to_restart(client, &outdated).await?
        };
        for (name, pending) in work.iter_mut().filter(|(name, _)| outdated.contains(name)) {
            pending.awaits_restart = !allowed.contains(name);
            // Fetch only now, because an abort may have changed the value during the wait.
            if !pending.awaits_restart {
                fetched
                    .insert(name.clone(), self.fetch_or_reuse(client, name, pending, Duration::MAX).await?);
            }
        }
        let staged = fetched.iter().filter(|(name, _)| self.sink.is_missing(name) || allowed.contains(name));
        let staged = Vec::from_iter(staged.filter_map(|(_, result)| match result {
            FetchResult::Value(value) => Some(value),
            FetchResult::NoValidVersion(_) | FetchResult::Failed(_) => None,
        }));
        self.sink.stage(&staged).await?;
        if !staged.is_empty() && outdated.is_empty() {
            self.try_report_state(client, START_REPORT_TIMEOUT).await;
            if self.reports.last_response.is_searched_for {
                sleep(SEARCH_HEAD_START).await;
            }
        }
        Ok(fetched)
    }

    /// Asks the cluster whether a version that a snapshot omits was revoked, or was lost in a restore. Treating a lost
    /// version as revoked would restart all replicas together, so the credential waits for the response. The request also
    /// reports the installed keys, so that a restored cluster withholds a ring that is older than ours.
    pub(super) async fn identify_lost_versions(&mut self, client: &Client) {
        let versions =
            self.credentials.iter().filter(|(_, it)| it.is_missing_from_snapshot).filter_map(|(name, it)| {
                let version = match self.sink.installed_ring(name) {
                    Some(ring) => ring.into_iter().max()?,
                    None if self.has_revoked_value(name, it) => self.sink.installed(name)?.version,
                    None => return None,
                };
                Some((name.clone(), version))
            });
        let doubtful = self.credentials.iter().filter(|(_, it)| it.is_missing_from_snapshot);
        let dropped_keys =
            doubtful.flat_map(|(name, it)| it.dropped_keys.iter().map(move |key| format!("{name}@{key}")));
        // A request without an instance records no state.
        let request = ReportStateRequest {
            versions: versions.collect(),
            dropped_keys: dropped_keys.collect(),
            ..Default::default()
        };
        if request.versions.is_empty() || !self.is_known_instance() {
            return;
        }
        let names = Vec::from_iter(request.versions.keys().cloned());
        let lost = match timeout(REVOKED_FETCH_TIMEOUT, client.report_state(request)).await {
            Ok(Ok(response)) => Some(response.lost),
            // A client that the cluster refuses gets no new value either, and must not keep a revoked one.
            Ok(Err(error)) if !error.is_transient() => Some(Vec::new()),
            Ok(Err(_)) | Err(_) => None,
        };
        for (name, pending) in self.credentials.iter_mut().filter(|(name, _)| names.contains(name)) {
            match &lost {
                Some(lost) if lost.contains(name) => (pending.is_lost, pending.needs_refetch) = (true, true),
                Some(_) => {}
                None => {
                    tracing::warn!(
                        credential = name,
                        "failed to check whether the installed version is revoked; will retry"
                    );
                    (pending.has_new_event, pending.awaits_restart) = (false, false);
                    pending.schedule_retry();
                }
            }
        }
    }

    /// A key that leaves its ring in an ordinary rotation does not count, because the rest of the ring must keep working.
    pub(super) fn has_revoked_value(&self, name: &str, pending: &PendingWork) -> bool {
        match self.sink.installed_ring(name) {
            Some(ring) => ring.iter().any(|version| pending.revoked_keys.contains(version)),
            None => self.sink.installed(name).is_some_and(|installed| {
                !pending.is_lost && pending.invalid_versions.contains(&installed.version)
            }),
        }
    }

    /// Installs a fetched value. Without one, withdraws the installed version if it is revoked.
    pub(super) async fn apply_fetch_result(
        &mut self,
        name: &str,
        pending: &mut PendingWork,
        fetched: FetchResult,
    ) -> Result<InstallOutcome, AgentError> {
        let installed = self.sink.installed(name).map(|installed| installed.version);
        let is_revoked = self.has_revoked_value(name, pending);
        match fetched {
            FetchResult::Value(value) => {
                match self.sink.install(&value).await {
                    Ok(()) => Ok(InstallOutcome::InUse),
                    Err(error) => {
                        let detail = value.redact(&error.to_string());
                        // A revoked key must not stay because the smaller ring could not be rendered.
                        if value.ring().is_some()
                            && self.has_revoked_value(name, pending)
                            && let Err(cause) = self.sink.withdraw(name).await
                        {
                            tracing::error!(credential = name, "failed to withdraw the revoked key: {cause}");
                        }
                        pending.failed_value = Some(value);
                        Ok(InstallOutcome::Failed(detail))
                    }
                }
            }
            FetchResult::NoValidVersion(reason) => {
                tracing::warn!(
                    credential = name,
                    reason,
                    "the cluster has no newer valid value; waiting for one"
                );
                if installed.is_some() && !is_revoked {
                    return Ok(InstallOutcome::RetryLater);
                }
                Ok(self.sink.withdraw(name).await.map_or_else(
                    |error| InstallOutcome::Failed(error.to_string()),
                    |()| InstallOutcome::InUse,
                ))
            }
            FetchResult::Failed(error) => {
                // A restored cluster may be withholding its older value. Keep ours, which may be the only copy.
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

    /// Whether the application needs a value without having been given a turn, so that the cluster has to choose one
    /// that works.
    fn is_starting(&self, name: &str, pending: &PendingWork) -> bool {
        // After a reboot, the agent's state still names a version whose files are gone.
        let lacks_value = self.sink.installed(name).is_none_or(|installed| {
            !installed.is_in_use && pending.failure.is_none() && Some(installed.version) < pending.current
        });
        // A program that is no instance gets no turn, so it repeats the request until the halt has ended.
        let awaits_end_of_halt = !self.is_known_instance() && pending.has_started_behind();
        // Only a follower that knows the current version can tell that it has got an older one.
        (lacks_value || awaits_end_of_halt) && pending.current.is_some() && !self.options.instance.is_empty()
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
        let is_starting = self.is_starting(name, pending);
        let fetched =
            fetch_value(client, name, is_starting.then_some(self.options.instance.as_str()), limit).await;
        if let FetchResult::Value(value) = &fetched {
            let is_behind = is_starting && value.ring().is_none() && Some(value.version) < pending.current;
            let was_behind = pending.has_started_behind();
            pending.start_version = is_behind.then_some(value.version);
            if is_behind && !was_behind {
                tracing::warn!(
                    credential = name,
                    "the rollout has halted, so starting with the previous version"
                );
            }
        }
        match fetched {
            FetchResult::Failed(error) if !error.is_transient() && !self.sink.is_serving() => Err(error),
            fetched @ (FetchResult::Value(_) | FetchResult::NoValidVersion(_) | FetchResult::Failed(_)) => {
                Ok(fetched)
            }
        }
    }
}

/// Whether another token or certificate may help. A new client rereads their files.
pub(super) const fn needs_new_client(error: &Error) -> bool {
    matches!(error, Error::Unauthenticated(_) | Error::Certificate { .. })
}
