//! Reports acknowledgements, failures and clean shutdowns to the cluster. Timing matters, because the old login may
//! be retired as soon as every instance has acknowledged the new one.

use std::time::Duration;

use revolve_client::{Client, Error, ReceiptStage, SubscribeOptions, proto::InstanceState};
use text::truncate::sanitize_line;
use tokio::time::{Instant, sleep, timeout};

use super::{FeedFollower, ValueSink};
use crate::{
    AgentError,
    limits::{ACK_RANGES, TEXT_BYTES},
    pending::{PendingWork, to_ranges},
    value_sink::AckBasis,
};

/// A crash within this time after the acknowledgement is still blamed on the new version.
const CRASH_BLAME_WINDOW: Duration = Duration::from_secs(60);
/// How long to wait for the cluster when exiting. Failure reports wait long enough to outlast an election.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);
const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
const FAILURE_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The event that made a version the current one, or the last event of a key ring.
pub(super) struct VersionAnnouncement {
    pub version: u32,
    /// The event's revision, or the range that a snapshot has replaced.
    pub revisions: (u64, u64),
    pub acknowledged_at: Option<Instant>,
}

impl VersionAnnouncement {
    pub(super) const fn new(version: u32, revisions: (u64, u64)) -> Self {
        Self { version, revisions, acknowledged_at: None }
    }
}

impl<H: ValueSink> FeedFollower<H> {
    /// Whether the application served before its restart, and has not served since.
    pub(crate) const fn is_restarting_service(&self) -> bool {
        self.reports.is_restarting && self.reports.has_served
    }

    /// Whether the cluster knows this process as an instance.
    pub(super) fn is_known_instance(&self) -> bool {
        self.options.acknowledges && !self.options.instance.is_empty()
    }

    /// Reports a clean shutdown, after `run` was dropped. An instance that has reported a failure stays registered,
    /// so that the rollout remains halted.
    pub async fn report_shutdown(&self, connect: impl Fn() -> Result<Client, AgentError>) {
        let has_failed =
            |pending: &PendingWork| pending.acknowledged_failure.is_some() && !pending.revisions.is_empty();
        if !self.is_known_instance() || !self.has_watched {
            return;
        }
        let request = async {
            let client = connect()?;
            if self.credentials.values().any(has_failed) || self.overlap.is_failing() {
                self.report_exit(&client, InstanceState::Crashed, "").await?;
                return Ok(());
            }
            if self.has_finished {
                let response = self.report_exit(&client, InstanceState::Finished, "").await?;
                if response.may_acknowledge && !self.reports.is_restarting {
                    self.acknowledge_finished_run(&client).await?;
                }
            }
            Ok(client.leave_as(&self.options.instance).await?)
        };
        // During a rollout, a shutdown that is not reported halts the other instances.
        let is_awaited = self.reports.last_response.is_relied_on || self.has_finished;
        let limit = if is_awaited { FAILURE_TIMEOUT } else { LEAVE_TIMEOUT };
        send_before_exit("the shutdown", limit, request).await;
    }

    /// A command that has run successfully has used its values, even if it ended before its grace period.
    async fn acknowledge_finished_run(&self, client: &Client) -> Result<(), AgentError> {
        let has_used_newest = |(name, pending): (&String, &PendingWork)| {
            let installed = self.sink.installed(name).map(|it| it.version);
            installed.is_some()
                && pending.current.is_none_or(|it| installed == Some(it))
                && !pending.awaits_restart
                && !self.has_revoked_value(name, pending)
        };
        if !self.credentials.iter().all(has_used_newest) {
            return Ok(());
        }
        // If a check is configured, only that check can justify the acknowledgement.
        let has_check =
            self.credentials.keys().any(|name| self.sink.ack_basis(name) == AckBasis::CheckPassed);
        let is_in_use = |name: &String| self.sink.installed(name).is_some_and(|it| it.is_in_use);
        if has_check && !self.credentials.keys().all(is_in_use) {
            return Ok(());
        }
        let basis = if has_check { AckBasis::CheckPassed } else { AckBasis::ProcessAlive };
        let revisions =
            self.credentials.values().flat_map(|pending| &pending.revisions).chain(&self.unrelated_revisions);
        let ranges =
            Vec::from_iter(self.snapshot_range.into_iter().chain(to_ranges(&revisions.copied().collect())));
        while !self.acknowledge(client, ReceiptStage::Enforced, &ranges, basis.as_str()).await? {
            sleep(FAILURE_RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Reports that the application has crashed, and blames a version to which it has recently switched.
    pub async fn report_crash(&self, connect: impl Fn() -> Result<Client, AgentError>, detail: &str) {
        let blamed_versions = self.announcements.iter().filter(|(name, announcement)| {
            let has_switched = match self.sink.installed_ring(name) {
                Some(_) => self.credentials.get(*name).is_some_and(|pending| !pending.awaits_restart),
                None => self
                    .sink
                    .installed(name)
                    .is_some_and(|installed| installed.version == announcement.version),
            };
            has_switched && announcement.acknowledged_at.is_none_or(|at| at.elapsed() < CRASH_BLAME_WINDOW)
        });
        let request = async {
            let client = connect()?;
            for (name, VersionAnnouncement { version, revisions, .. }) in blamed_versions {
                let detail = format!("with version {version} of `{name}`, {detail}");
                while !self.acknowledge(&client, ReceiptStage::Failed, &[*revisions], &detail).await? {
                    sleep(FAILURE_RETRY_DELAY).await;
                }
            }
            if self.is_known_instance() {
                self.report_exit(&client, InstanceState::Crashed, detail).await?;
            }
            Ok(())
        };
        send_before_exit("the failure", FAILURE_TIMEOUT, request).await;
    }

    /// Fails before the application starts if the token cannot acknowledge. A successful watch does not prove that it
    /// can, because an admin's token may watch any consumer's feed.
    pub(super) async fn check_token(&self, client: &Client) -> Result<(), Error> {
        if self.options.consumer.is_none() || self.has_watched {
            return Ok(());
        }
        match client.subscribe(SubscribeOptions::default()).checkpoint().await {
            Err(Error::Refused(refusal)) if refusal.code == "invalid_request" => Err(Error::Refused(refusal)),
            // The watch will hit any other error too, and retries where that helps.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns true if the cluster accepted the acknowledgement or there was nothing to send.
    pub(super) async fn acknowledge(
        &self,
        client: &Client,
        stage: ReceiptStage,
        revisions: &[(u64, u64)],
        detail: &str,
    ) -> Result<bool, AgentError> {
        if !self.options.acknowledges {
            return Ok(true);
        }
        let detail = sanitize_detail(detail);
        for ranges in revisions.chunks(ACK_RANGES) {
            let ranges = ranges.iter().map(|(first, last)| *first..=*last);
            match client.acknowledge_as(&self.options.instance, stage, ranges, &detail).await {
                Ok(_) => {}
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "failed to send the acknowledgement; will retry");
                    return Ok(false);
                }
                // A snapshot can replace a single event of another consumer, which needs no acknowledgement.
                Err(Error::PermissionDenied(refusal)) if refusal.code == "not_subscribed" => {}
                // A retry would be refused too.
                Err(Error::Refused(refusal)) => {
                    tracing::warn!(
                        code = refusal.code,
                        "the cluster refused an acknowledgement: {}",
                        refusal.message
                    );
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    /// Acknowledges the staged key for an application that cannot restart without a current key. Otherwise the rotation and
    /// the application would wait for each other. The revocation stays unacknowledged.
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

    /// How long to delay the acknowledgement, which may retire the old login. Zero if that login is already revoked.
    pub(super) fn acknowledgement_delay(&self, name: &str, pending: &PendingWork) -> Duration {
        let needs_acknowledgement = !pending.revisions.is_empty() || self.snapshot_range.is_some();
        // An application trusts a revoked key until it has loaded the ring without it.
        let may_use_previous = self.sink.installed_ring(name).is_some()
            || pending.has_other_live_version(self.sink.installed(name).map(|it| it.version));
        if self.options.acknowledges && needs_acknowledgement && may_use_previous {
            self.sink.remaining_grace(name)
        } else {
            Duration::ZERO
        }
    }
}

async fn send_before_exit(
    subject: &str,
    limit: Duration,
    request: impl Future<Output = Result<(), AgentError>>,
) {
    match timeout(limit, request).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!("failed to report {subject} to the cluster: {}", error.chain()),
        Err(_) => tracing::warn!("failed to report {subject} to the cluster: no response within {limit:?}"),
    }
}

/// The cluster refuses a detail that is too long or has control characters, such as the colours in a hook's output.
pub fn sanitize_detail(detail: &str) -> String {
    sanitize_line(detail, TEXT_BYTES)
}
