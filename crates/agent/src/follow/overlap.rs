//! Keeps checking the application while the previous version of a login still works.
//!
//! - After a reload, an old worker may answer the first check. After a restart, the application may crash right after it,
//!   when the next replica would already be restarting. So the check must keep passing before the acknowledgement.
//! - After the acknowledgement, the check runs in the background, so that it delays no event. Repeated failures are
//!   reported on the event that announced the version, which halts the rotation. A check that passes ends that halt.
//! - The background check also fails if a file is overwritten or unreadable, because it may hold the previous version again.
//! - Of a key ring, only the files are checked, in all three phases and afterwards, because no event ends the last one. A
//!   failure is reported on all events of the rotation, because only the cluster knows which one it waits for.
//! - A failed check restarts nothing. Once the previous version is retired or revoked, a changed file is only logged.
//! - The recorded cursor stays before that event, so that a restarted agent resumes the checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use revolve_client::{Client, ReceiptStage};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep},
};

use super::{FeedFollower, ValueSink, install::InstallOutcome};
use crate::{
    AgentError,
    decision::ValueProgress,
    hook::{CheckCommand, HookError},
    linked_copy::describe_linked_copy,
    pending::{PendingWork, to_ranges},
    state::FileFingerprint,
    value_sink::AckBasis,
};

/// How long the check must keep passing before the acknowledgement.
const SETTLE_TIME: Duration = Duration::from_secs(3);
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// This many failures in a row are reported.
const FAILURE_THRESHOLD: u32 = 3;
const FILE_CHECK_INTERVAL_AFTER_OVERLAP: Duration = Duration::from_secs(300);

/// The acknowledged events of a key ring's rotation.
#[derive(Default)]
struct RingEvents {
    ranges: BTreeSet<(u64, u64)>,
    /// Whether the ring without the old key was acknowledged.
    has_dropped_key: bool,
}

/// What is checked about one acknowledged version.
pub(super) struct OverlapCheck {
    command: Option<CheckCommand>,
    files: BTreeMap<PathBuf, FileFingerprint>,
}

#[derive(Default)]
pub(super) struct OverlapChecks {
    /// For each credential, the acknowledged version and the revisions that announced it.
    pub acknowledged: BTreeMap<String, (u32, (u64, u64))>,
    rings: BTreeMap<String, RingEvents>,
    /// Holds at most one task.
    pub running: JoinSet<Result<(), String>>,
    pub next_at: Option<Instant>,
    /// The result that the cluster may have yet to receive.
    unreported: Option<Result<(), String>>,
    failures: u32,
    /// The detail of the last failure that was due to be reported.
    pub problem: String,
    /// Whether the cluster may have recorded a failure.
    has_reported_failure: bool,
    files_checked_at: Option<Instant>,
}

impl OverlapChecks {
    pub(super) const fn is_failing(&self) -> bool {
        self.failures >= FAILURE_THRESHOLD
    }

    /// Stops a running check and discards the results, because they say nothing about the application's next state.
    pub(super) fn reset(&mut self) {
        self.running = JoinSet::new();
        (self.next_at, self.unreported, self.failures) = (None, None, 0);
    }

    pub(super) fn record_result(&mut self, joined: Result<Result<(), String>, JoinError>) {
        let result = joined.unwrap_or_else(|error| Err(format!("the check could not run: {error}")));
        self.failures = if result.is_ok() { 0 } else { self.failures.saturating_add(1) };
        let interval = if result.is_ok() { CHECK_INTERVAL } else { CHECK_INTERVAL_AFTER_FAILURE };
        self.next_at = Some(Instant::now() + interval);
        match &result {
            Ok(()) => self.unreported = self.has_reported_failure.then_some(Ok(())),
            Err(detail) if self.failures == FAILURE_THRESHOLD => {
                tracing::warn!("{detail}");
                self.problem.clone_from(detail);
                self.unreported = Some(Err(detail.clone()));
            }
            Err(_) => drop(self.unreported.take_if(|earlier| earlier.is_ok())),
        }
    }
}

impl<H: ValueSink> FeedFollower<H> {
    /// Confirms that a version is in use before its first acknowledgement. `was_installed` is false if the version was
    /// already in place, as after a restart of the agent.
    pub(super) async fn confirm_in_use(
        &self,
        name: &str,
        pending: &mut PendingWork,
        was_installed: bool,
    ) -> InstallOutcome {
        let announcement = self.announcements.get(name).filter(|it| it.acknowledged_at.is_none());
        if announcement.is_some()
            && let Some(problem) = self.describe_outdated_copy(name, pending)
        {
            pending.fails_confirmation = true;
            return InstallOutcome::Failed(problem);
        }
        let check = announcement.and_then(|it| self.overlap_check(name, pending, it.version)?.command);
        // An agent that starts with its host may run before its application does, so one failure proves nothing.
        let must_settle =
            !was_installed || !self.sink.is_disruptive(name) || self.reports.last_response.is_relied_on;
        let result = match check {
            Some(check) if must_settle => settle(&check).await,
            Some(_) | None => Ok(()),
        };
        pending.fails_confirmation = result.is_err();
        match result {
            Ok(()) => InstallOutcome::InUse,
            Err(error) => {
                InstallOutcome::Failed(format!("the application no longer passes its check: {error}"))
            }
        }
    }

    /// Describes a file behind a replaced link that holds a version which an acknowledgement could end.
    fn describe_outdated_copy(&self, name: &str, pending: &PendingWork) -> Option<String> {
        let installed = self.sink.installed(name)?.version;
        let could_end = |version: u32| version != installed && pending.may_be_live(version);
        describe_linked_copy(self.sink.linked_copies(name)?, could_end)
    }

    /// Records that the announced version of a credential was acknowledged.
    pub(super) fn record_acknowledgement(&mut self, name: &str) {
        self.record_ring_events(name);
        let Some(announcement) = self.announcements.get_mut(name) else { return };
        announcement.acknowledged_at.get_or_insert_with(Instant::now);
        let (version, (first, last)) = (announcement.version, announcement.revisions);
        let is_known = self.overlap.acknowledged.get(name).is_some_and(|(known, _)| *known == version);
        // A later snapshot does not cover the event that the rotation waits for.
        let is_repeated = is_known && (first != last || self.snapshot_range == Some((first, last)));
        // Acknowledging the range again would also acknowledge the credentials that this instance does not follow.
        let may_cover_others = first != last && !self.unfollowed_credentials.is_empty();
        if !is_repeated && !may_cover_others {
            self.overlap.acknowledged.insert(name.to_owned(), (version, (first, last)));
        }
    }

    /// Must be called before the credential's pending work is cleared.
    fn record_ring_events(&mut self, name: &str) {
        let Some((ring, pending)) = self.sink.installed_ring(name).zip(self.credentials.get(name)) else {
            return;
        };
        let mut ranges = BTreeSet::from_iter(to_ranges(&pending.revisions));
        // Acknowledging a snapshot again would also acknowledge the credentials that this instance does not follow.
        if self.unfollowed_credentials.is_empty() {
            ranges.extend(self.snapshot_range);
        }
        if ranges.is_empty() {
            return;
        }
        if ring.len() > 1 {
            let events = self.overlap.rings.entry(name.to_owned()).or_default();
            if std::mem::take(&mut events.has_dropped_key) {
                events.ranges.clear();
            }
            events.ranges.extend(ranges);
        } else if let Some(events) = self.overlap.rings.get_mut(name) {
            *events = RingEvents { ranges, has_dropped_key: true };
        }
    }

    /// The checks of the acknowledged versions that are in their overlap, with the revisions that announced them.
    pub(super) fn overlap_checks(&self) -> Vec<(OverlapCheck, (u64, u64))> {
        let checks = self.overlap.acknowledged.iter().filter_map(|(name, (version, revisions))| {
            Some((self.overlap_check(name, self.credentials.get(name)?, *version)?, *revisions))
        });
        let mut checks = Vec::from_iter(checks);
        for (name, events) in &self.overlap.rings {
            let files = self.sink.written_files(name);
            if !files.is_empty() && self.is_known_instance() {
                let check = || OverlapCheck { command: None, files: files.clone() };
                checks.extend(events.ranges.iter().map(|range| (check(), *range)));
            }
        }
        checks
    }

    /// Reports the last result if it is news, and starts the checks if they are due. Cancel safe.
    pub(super) async fn continue_overlap_checks(&mut self, client: &Client) -> Result<(), AgentError> {
        let (checks, revisions): (Vec<_>, Vec<_>) = self.overlap_checks().into_iter().unzip();
        let has_every_value = self
            .credentials
            .iter()
            .all(|(name, pending)| self.held_value(name, pending).progress == ValueProgress::InUse);
        if has_every_value {
            self.warn_of_changed_files();
        }
        if checks.is_empty() || !has_every_value || *self.is_stopping.borrow() {
            self.overlap.reset();
            return Ok(());
        }
        let receipt = match self.overlap.unreported.clone() {
            Some(Err(detail)) => Some((ReceiptStage::Failed, detail)),
            // The revisions may be those of a snapshot that another credential still keeps from being acknowledged.
            Some(Ok(())) if self.snapshot_range.is_none() => {
                let has_commands = checks.iter().all(|check| check.command.is_some());
                let basis = if has_commands { AckBasis::CheckPassed } else { AckBasis::GraceElapsed };
                Some((ReceiptStage::Enforced, basis.as_str().to_owned()))
            }
            Some(Ok(())) | None => None,
        };
        if let Some((stage, detail)) = receipt {
            self.overlap.has_reported_failure = true;
            if self.acknowledge(client, stage, &revisions, &detail).await? {
                self.overlap.unreported = None;
                if stage == ReceiptStage::Enforced {
                    self.overlap.has_reported_failure = false;
                    tracing::info!("the application passes its check again");
                }
            }
        }
        let now = Instant::now();
        if self.overlap.running.is_empty() && *self.overlap.next_at.get_or_insert(now + CHECK_INTERVAL) <= now
        {
            self.overlap.next_at = None;
            self.overlap.running.spawn(run_all(checks));
        }
        Ok(())
    }

    /// Outside an overlap there is no rotation to halt, so the log is the only place to say so.
    fn warn_of_changed_files(&mut self) {
        if self.overlap.files_checked_at.is_some_and(|at| at.elapsed() < FILE_CHECK_INTERVAL_AFTER_OVERLAP) {
            return;
        }
        self.overlap.files_checked_at = Some(Instant::now());
        for (path, fingerprint) in self.credentials.keys().flat_map(|name| self.sink.written_files(name)) {
            if let Some(change) = fingerprint.describe_change(&path) {
                tracing::warn!("{change}");
            }
        }
    }

    /// The check of `version`, if that is installed and another version still works.
    fn overlap_check(&self, name: &str, pending: &PendingWork, version: u32) -> Option<OverlapCheck> {
        let is_overlapping = self.sink.installed(name).is_some_and(|it| it.version == version)
            && self.sink.installed_ring(name).is_none()
            && pending.has_other_live_version(Some(version));
        if !is_overlapping || !self.is_known_instance() {
            return None;
        }
        let (command, files) = (self.sink.check_command(name), self.sink.written_files(name));
        (command.is_some() || !files.is_empty()).then_some(OverlapCheck { command, files })
    }
}

async fn run_all(checks: Vec<OverlapCheck>) -> Result<(), String> {
    for OverlapCheck { command, files } in checks {
        if let Some(change) = files.iter().find_map(|(path, fingerprint)| fingerprint.describe_change(path)) {
            return Err(change);
        }
        if let Some(command) = command
            && let Err(error) = command.run().await
        {
            return Err(format!("the application no longer passes its check: {error}"));
        }
    }
    Ok(())
}

/// Waits until the check has passed for [`SETTLE_TIME`] without a failure. A failure after its timeout is final.
async fn settle(check: &CheckCommand) -> Result<(), HookError> {
    let started = Instant::now();
    let mut passing_since = started;
    loop {
        sleep(SETTLE_INTERVAL).await;
        let is_last = passing_since.elapsed() >= SETTLE_TIME;
        match check.run().await {
            Ok(()) if is_last => return Ok(()),
            Ok(()) => {}
            Err(error) if started.elapsed() >= check.timeout => return Err(error),
            Err(_) => passing_since = Instant::now() + SETTLE_INTERVAL,
        }
    }
}

#[cfg(test)]
mod tests;
