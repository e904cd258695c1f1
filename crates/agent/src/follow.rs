//! Follows the feed for one consumer instance, installs the newest values and acknowledges them.
//!
//! - Work is derived by comparing versions, so repeated events and restarts are idempotent.
//! - Revoked values are handled first. A snapshot, an abort, or the revocation of a current or pending value cancels
//!   the work in progress, because none of them may wait for a slow check.
//! - A new value is acknowledged as enforced only once it is in use and its grace period has passed. A snapshot is
//!   acknowledged only when no credential is failing or waiting, and never if it lists one that is not followed here.
//! - The recorded cursor never passes an unacknowledged event. If the cluster rejects it, all values are refetched.
//! - Errors are fatal only until an application depends on this process. After that, it keeps its values and retries.

mod acknowledge;
mod install;
mod naming;
mod observe;
mod overlap;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    num::NonZeroU32,
    time::Duration,
};

use revolve_client::{Client, Error, ReceiptStage, SubscribeOptions, Subscriber, Update, v1::EventKind};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout},
};

pub(crate) use self::acknowledge::sanitize_detail;
use self::{
    acknowledge::VersionAnnouncement,
    install::{InstallOutcome, REVOKED_FETCH_TIMEOUT},
    overlap::OverlapChecks,
    report::{REPORT_INTERVAL, REPORT_TIMEOUT, ReportProgress},
};
use super::{
    fetch::{FetchResult, explain_token_error},
    pending::{PendingWork, RETRY_MAX, backoff, to_ranges},
    value_sink::{AckBasis, ValueSink},
};
use crate::{AgentError, InstanceName, clock};

/// Events that arrive less than this far apart are handled as one batch.
const BATCH_WINDOW: Duration = Duration::from_millis(100);
/// The pause before connecting with a renewed token or certificate.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// How long the cluster may be silent before a warning is logged.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(45);
const SILENCE_LOG_INTERVAL: Duration = Duration::from_secs(600);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Debug)]
pub struct FollowerOptions {
    /// Overrides the consumer that the token belongs to.
    pub consumer: Option<String>,
    pub instance: String,
    /// Equal for the replicas of one program.
    pub program: NonZeroU32,
    /// If false, the follower only listens, which works with any token that may read the values.
    pub acknowledges: bool,
    /// How long to wait for the first value. `None` waits forever.
    pub startup_timeout: Option<Duration>,
}

pub struct FeedFollower<H> {
    pub sink: H,
    pub options: FollowerOptions,
    /// Whether the application is shutting down.
    pub is_stopping: watch::Receiver<bool>,
    /// Whether the application has exited successfully by itself.
    pub has_finished: bool,
    reserved_name: Option<InstanceName>,
    reports: ReportProgress,
    overlap: OverlapChecks,
    /// The feed cursor.
    cursor: u64,
    credentials: BTreeMap<String, PendingWork>,
    /// For each credential, the event that announced its newest version.
    announcements: BTreeMap<String, VersionAnnouncement>,
    /// Whether the cluster has seen this instance's watch.
    has_watched: bool,
    /// Revisions of events that concern no credential, such as the end of a break-glass grant.
    unrelated_revisions: BTreeSet<u64>,
    /// The range of revisions that a snapshot replaced.
    snapshot_range: Option<(u64, u64)>,
    /// Credentials that the consumer subscribes to but this instance does not follow.
    unfollowed_credentials: BTreeSet<String>,
    /// A token without a consumer has to read all events.
    reads_all: bool,
    /// When the cluster last confirmed that the feed was complete, by its own clock.
    confirmed_ms: u64,
    last_heartbeat: Instant,
    silence_logged_at: Option<Instant>,
}

impl<H: ValueSink> FeedFollower<H> {
    pub fn new(sink: H, options: FollowerOptions, cursor: u64, confirmed_ms: u64) -> Self {
        let credentials = sink.credentials().into_iter().map(|name| (name, PendingWork::new())).collect();
        Self {
            sink,
            options,
            is_stopping: watch::channel(false).1,
            has_finished: false,
            reserved_name: None,
            reports: ReportProgress::default(),
            overlap: OverlapChecks::default(),
            cursor,
            credentials,
            announcements: BTreeMap::new(),
            has_watched: false,
            unrelated_revisions: BTreeSet::new(),
            snapshot_range: None,
            unfollowed_credentials: BTreeSet::new(),
            reads_all: false,
            confirmed_ms,
            last_heartbeat: Instant::now(),
            silence_logged_at: None,
        }
    }

    /// Runs until dropped. Calls `connect` again when the token or certificate is rejected, since it may have been
    /// replaced. Fails only if the cluster refuses a request before any application depends on this process.
    pub async fn run(
        &mut self,
        connect: impl Fn() -> Result<Client, AgentError>,
    ) -> Result<Infallible, AgentError> {
        let mut failures = 0;
        loop {
            let started_at = Instant::now();
            let error = match self.follow_feed(&connect).await {
                Err(error) => error,
                Ok(never) => match never {},
            };
            if self.try_recover(&error) {
                continue;
            }
            if !self.sink.is_serving() {
                let consumer = if self.has_watched { None } else { self.options.consumer.as_deref() };
                return Err(explain_token_error(error, consumer));
            }
            // A long-lived connection is rejected when the token or certificate that it was opened with expires. Those
            // are renewed in time, so this is a failure only if the next connection is rejected too.
            if self.last_heartbeat > started_at
                && matches!(error, AgentError::Client(Error::Unauthenticated(_) | Error::Certificate { .. }))
            {
                tracing::debug!(%error, "connecting again with the current token and certificate");
                failures = 0;
                sleep(RECONNECT_PAUSE).await;
                continue;
            }
            failures = if started_at.elapsed() > RETRY_MAX { 0 } else { failures + 1 };
            let wait = backoff(failures);
            tracing::error!(%error, "cannot follow the feed; keeping the current values and retrying in {wait:?}");
            sleep(wait).await;
        }
    }

    async fn follow_feed(
        &mut self,
        connect: &impl Fn() -> Result<Client, AgentError>,
    ) -> Result<Infallible, AgentError> {
        let client = connect()?;
        let options = SubscribeOptions {
            after: self.cursor,
            consumer: self.options.consumer.clone(),
            all: self.reads_all,
            patience: if self.sink.is_serving() { None } else { self.options.startup_timeout },
            ..SubscribeOptions::default()
        };
        self.check_token(&client).await?;
        // An instance that never acknowledges must not be waited for.
        let instance = if self.options.acknowledges { self.options.instance.as_str() } else { "" };
        let credentials: Vec<String> = self.credentials.keys().cloned().collect();
        let mut feed = client
            .subscribe_as(instance, options)
            .with_credentials(&credentials)
            .with_program(self.options.program);
        let (mut has_received_update, mut buffered) = (false, Vec::new());
        loop {
            let wake_at = self.next_wakeup(has_received_update);
            if !buffered.is_empty() {
                buffered.drain(..).for_each(|update| self.observe(update));
                self.observe_burst(&mut feed).await?;
            } else if let Some(update) = self.next_update(&mut feed, wake_at).await? {
                let is_caught_up = matches!(update, Update::CaughtUp { .. });
                self.observe(update);
                if !is_caught_up {
                    self.observe_burst(&mut feed).await?;
                }
                has_received_update = true;
            }
            self.log_silence();
            if has_received_update {
                self.cursor = feed.progress().position();
                buffered = self.reconcile_until_urgent(&client, &mut feed).await?;
            }
        }
    }

    async fn next_update(&mut self, feed: &mut Subscriber, until: Instant) -> Result<Option<Update>, Error> {
        tokio::select! {
            biased;
            update = feed.next() => update.map(Some),
            Ok(()) = self.is_stopping.changed() => Ok(None),
            Some(joined) = self.overlap.running.join_next() => {
                self.overlap.record_result(joined);
                Ok(None)
            }
            () = sleep_until(until) => Ok(None),
        }
    }

    /// Reads the whole burst first, because only the newest version matters.
    async fn observe_burst(&mut self, feed: &mut Subscriber) -> Result<(), Error> {
        while let Ok(update) = timeout(BATCH_WINDOW, feed.next()).await {
            let update = update?;
            let is_caught_up = matches!(update, Update::CaughtUp { .. });
            self.observe(update);
            if is_caught_up {
                break;
            }
        }
        Ok(())
    }

    /// Runs [`Self::reconcile`], but cancels it for a snapshot, an abort, or the revocation of a current or pending value,
    /// because those may not wait for a slow check. Returns the updates received in the meantime.
    async fn reconcile_until_urgent(
        &mut self,
        client: &Client,
        feed: &mut Subscriber,
    ) -> Result<Vec<Update>, AgentError> {
        let installed_version = |(name, work): (&String, &PendingWork)| {
            (name.clone(), work.lowest_version_in_use(self.sink.installed(name).map(|value| value.version)))
        };
        let rings: BTreeSet<String> = self
            .credentials
            .keys()
            .filter(|name| self.sink.installed_ring(name).is_some())
            .cloned()
            .collect();
        let installed: BTreeMap<String, u32> = self.credentials.iter().map(installed_version).collect();
        let mut buffered = Vec::new();
        let reconciliation = self.reconcile(client);
        tokio::pin!(reconciliation);
        loop {
            let update = tokio::select! {
                biased;
                result = &mut reconciliation => return result.map(|()| buffered),
                update = feed.next() => update?,
            };
            let is_urgent = match &update {
                Update::CaughtUp { .. } => false,
                Update::Snapshot(_) => true,
                Update::Event(event) if event.kind() == EventKind::CredentialRestored => {
                    installed.contains_key(&event.credential)
                }
                // Every key of a ring is in use, so the revocation of an older one is urgent too.
                Update::Event(event) if rings.contains(&event.credential) && !event.revocation.is_empty() => {
                    event.kind() == EventKind::CredentialRevoked
                }
                Update::Event(event) => {
                    event.kind() == EventKind::CredentialRevoked
                        && installed.get(&event.credential).is_some_and(|version| event.version >= *version)
                }
            };
            buffered.push(update);
            if is_urgent {
                return Ok(buffered);
            }
        }
    }

    /// Does the pending work and acknowledges it. Cancel safe.
    async fn reconcile(&mut self, client: &Client) -> Result<(), AgentError> {
        self.identify_lost_versions(client).await;
        let runnable = self
            .credentials
            .iter()
            .filter(|(_, pending)| !pending.is_idle())
            .map(|(name, pending)| (name.clone(), pending.clone()));
        // Handle revoked values first, so that slow work does not delay them.
        let (revoked, mut others): (BTreeMap<_, _>, BTreeMap<_, _>) =
            runnable.partition(|(name, pending)| {
                self.has_revoked_value(name, pending) && !self.sink.is_missing(name)
            });
        for (name, mut pending) in revoked {
            let fetched = self.fetch_or_reuse(client, &name, &mut pending, REVOKED_FETCH_TIMEOUT).await?;
            self.reconcile_credential(client, &name, &mut pending, Some(fetched)).await?;
            self.credentials.insert(name, pending);
        }
        let mut fetched = self.fetch_changes(client, &mut others).await?;
        for (name, mut pending) in others {
            self.reconcile_credential(client, &name, &mut pending, fetched.remove(&name)).await?;
            self.credentials.insert(name, pending);
        }
        let unrelated_ranges = to_ranges(&self.unrelated_revisions);
        if self.acknowledge(client, ReceiptStage::Enforced, &unrelated_ranges, "").await? {
            self.unrelated_revisions.clear();
        }
        let weakest_basis = self.credentials.keys().map(|name| self.sink.ack_basis(name)).min();
        if let Some(snapshot_range) = self.snapshot_range
            && self
                .credentials
                .values()
                .all(|pending| pending.failures == 0 && !pending.in_grace_period && !pending.awaits_restart)
            && self
                .acknowledge(
                    client,
                    ReceiptStage::Enforced,
                    &[snapshot_range],
                    weakest_basis.map_or("", AckBasis::as_str),
                )
                .await?
        {
            self.snapshot_range = None;
        }
        self.continue_overlap_checks(client).await?;
        self.sink.record_cursor(self.acknowledged_up_to(), self.confirmed_ms);
        // A waiting instance reports with each request to restart.
        if !self.credentials.values().any(|pending| pending.awaits_restart) {
            self.try_report_state(client, REPORT_TIMEOUT).await;
        }
        Ok(())
    }

    async fn reconcile_credential(
        &mut self,
        client: &Client,
        name: &str,
        pending: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<(), AgentError> {
        pending.has_new_event = false;
        let outcome = self.install_and_confirm(name, pending, fetched).await?;
        pending.in_grace_period = false;
        pending.is_ring_current = matches!(outcome, InstallOutcome::InUse);
        let (stage, detail) = match outcome {
            InstallOutcome::RetryLater => {
                pending.schedule_refetch(self.sink.installed(name).is_some());
                return Ok(());
            }
            InstallOutcome::RestartRefused => {
                pending.retry_at = Some(Instant::now() + REPORT_INTERVAL);
                return Ok(());
            }
            InstallOutcome::InUse if pending.has_started_behind() => {
                (pending.awaits_restart, pending.retry_at) = (true, Some(Instant::now() + REPORT_INTERVAL));
                return Ok(());
            }
            InstallOutcome::InUse => {
                let grace = self.acknowledgement_delay(name, pending);
                if !grace.is_zero() {
                    (pending.in_grace_period, pending.retry_at) = (true, Some(Instant::now() + grace));
                    return Ok(());
                }
                (ReceiptStage::Enforced, self.sink.ack_basis(name).as_str().to_owned())
            }
            InstallOutcome::Failed(detail) => {
                tracing::error!(credential = name, "the new value is not in use: {detail}");
                pending.failure = Some(detail.clone());
                self.unblock_replacement(client, name, pending).await?;
                if pending.has_started_behind() {
                    // The application fails with the replaced version too, so the retry asks the cluster again.
                    pending.failed_value = None;
                }
                if pending.has_started_behind() || pending.acknowledged_failure.as_ref() == Some(&detail) {
                    pending.schedule_retry();
                    return Ok(());
                }
                (ReceiptStage::Failed, detail)
            }
        };
        let is_accepted = self.acknowledge(client, stage, &to_ranges(&pending.revisions), &detail).await?;
        if stage == ReceiptStage::Enforced && is_accepted {
            if !pending.revisions.is_empty() && self.options.acknowledges {
                let version = self.sink.installed(name).map(|installed| installed.version);
                tracing::info!(credential = name, version, "acknowledged");
            }
            self.record_acknowledgement(name);
            // A value can appear without an event, so poll for it.
            let poll_at = self.sink.installed(name).is_none().then(|| Instant::now() + RETRY_MAX);
            let live_versions = pending.live_versions.take();
            *pending = PendingWork {
                retry_at: poll_at,
                live_versions,
                is_ring_current: true,
                ..PendingWork::default()
            };
            return Ok(());
        }
        if is_accepted {
            pending.acknowledged_failure = Some(detail);
        }
        pending.schedule_retry();
        Ok(())
    }

    async fn install_and_confirm(
        &mut self,
        name: &str,
        pending: &mut PendingWork,
        fetched: Option<FetchResult>,
    ) -> Result<InstallOutcome, AgentError> {
        let was_installed = fetched.is_some();
        let outcome = match fetched {
            Some(fetched) => {
                self.overlap.reset();
                self.apply_fetch_result(name, pending, fetched).await?
            }
            None if pending.awaits_restart => InstallOutcome::RestartRefused,
            None => InstallOutcome::InUse,
        };
        if matches!(outcome, InstallOutcome::InUse) {
            // An urgent event may have cancelled the confirmation of a switch away from the start version.
            let installed = self.sink.installed(name).map(|it| it.version);
            pending.start_version.take_if(|version| installed != Some(*version));
            return Ok(self.confirm_in_use(name, pending, was_installed).await);
        }
        Ok(outcome)
    }

    /// Returns the revision up to which every event is acknowledged, and needs no further checks.
    fn acknowledged_up_to(&self) -> u64 {
        let unacknowledged = self.credentials.values().filter_map(|pending| pending.revisions.first());
        let unacknowledged = unacknowledged
            .chain(self.unrelated_revisions.first())
            .chain(self.snapshot_range.as_ref().map(|(first, _)| first));
        let checked = self.overlap_checks().into_iter().map(|(_, (first, _))| first);
        unacknowledged.copied().chain(checked).min().map_or(self.cursor, |first| first - 1)
    }

    fn next_wakeup(&self, has_received_update: bool) -> Instant {
        let next_check = Instant::now() + IDLE_CHECK_INTERVAL;
        if !has_received_update {
            return next_check;
        }
        let retries =
            self.credentials.values().filter_map(|pending| pending.retry_at).chain(self.reports.next_at);
        retries.chain(self.overlap.next_at).min().map_or(next_check, |retry| retry.min(next_check))
    }

    /// Logs periodically while the cluster is silent, and once when it is back.
    fn log_silence(&mut self) {
        let silence = self.last_heartbeat.elapsed();
        if silence < SILENCE_THRESHOLD {
            if self.silence_logged_at.take().is_some() {
                tracing::info!("the cluster is reachable again");
            }
        } else if self.silence_logged_at.is_none_or(|at| at.elapsed() >= SILENCE_LOG_INTERVAL) {
            self.silence_logged_at = Some(Instant::now());
            let confirmed = match self.confirmed_ms {
                0 => "no connection has succeeded yet".to_owned(),
                at => format!("the values in use were last confirmed {}", clock::format_age(at)),
            };
            tracing::warn!("the cluster is unreachable: {confirmed}");
        }
    }

    /// Adjusts the subscription if that can fix `error`. Returns whether to retry immediately.
    fn try_recover(&mut self, error: &AgentError) -> bool {
        let AgentError::Client(error) = error else { return false };
        let Error::Refused(refusal) = error else {
            // The first value has arrived, so the startup timeout no longer applies.
            return error.is_transient() && self.sink.is_serving();
        };
        match refusal.code.as_str() {
            "unknown_revision" if self.cursor > 0 => {
                tracing::warn!("the cluster was restored or replaced: checking all values again");
                self.cursor = 0;
                self.announcements.clear();
                self.overlap = OverlapChecks::default();
                for pending in self.credentials.values_mut() {
                    *pending = PendingWork { needs_refetch: true, ..PendingWork::new() };
                }
                true
            }
            "invalid_request" if !self.options.acknowledges && !self.reads_all => {
                self.reads_all = true;
                true
            }
            _ => false,
        }
    }
}
