//! Keeps the continuous backup current. One loop on the leader archives the log. Another takes full backups, verifies
//! the archive and prunes it. Both take their position from the state, so a new leader simply continues.

mod node_archive;
mod start_check;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

pub use archive::HistoryError;
use cluster::{CommittedLog, LoggedCommand};
use futures::future::BoxFuture;
use model::{
    State,
    command::{Command, RecordBackupProgress, StampedCommand},
    level::Level,
    restore::{BackupProgress, BackupStep},
    time::{Span, Time},
};
pub use node_archive::NodeArchive;
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, data_keys::propose};

/// The least time between two log files, unless a step is waiting for the next one.
const LOG_INTERVAL: Duration = Duration::from_secs(2);
/// Routine commands wait this long for a command that must be archived, so that an idle cluster sends few requests.
const ROUTINE_INTERVAL: Span = Span::minutes(30);
/// If more routine commands waited, the Raft log might drop them before they are archived.
const MAX_ROUTINE_COMMANDS: usize = 1_500;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An upload of the log that takes longer is reported as a failure, but may still finish.
const SLOW_UPLOAD: Duration = Duration::from_secs(10);
const SLOW_FULL_UPLOAD: Duration = Duration::from_secs(60);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_UPKEEP_RETRY_DELAY: Duration = Duration::from_secs(600);
/// A full backup is taken at least this often, and when the log since the last one would take long to replay.
const FULL_INTERVAL: Span = Span::days(1);
const MAX_LOG_FILES: u64 = 8_192;
const MAX_LOG_BYTES: u64 = 256 * 1024 * 1024;
const VERIFY_INTERVAL: Span = Span::hours(6);
/// A failure that goes on is recorded again after this long if its message has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// A node's log and its archive. The simulation has its own implementation.
pub trait BackupArchive: Send + Sync + 'static {
    fn read_log(&self, after: Option<u64>) -> BoxFuture<'_, Result<CommittedLog, HistoryError>>;

    /// Stores the commands between two entries, and returns their size. `state` includes the last one. Fails if the full
    /// backup or the log file that they continue is gone.
    fn store_log<'a>(
        &'a self,
        state: &'a State,
        entries: (u64, u64),
        commands: Vec<LoggedCommand>,
    ) -> BoxFuture<'a, Result<u64, HistoryError>>;

    fn store_full(&self, state: Arc<State>, applied: u64) -> BoxFuture<'_, Result<(), HistoryError>>;

    /// Writes a heartbeat, if due, so that copies of the cluster see that it runs. Fails if one has taken the archive over.
    fn send_heartbeat<'a>(&'a self, state: &'a State) -> BoxFuture<'a, Result<(), HistoryError>>;

    /// Records that the cluster runs on without a backup, so that a restore knows that the archive is incomplete.
    fn record_end<'a>(&'a self, state: &'a State, applied: u64) -> BoxFuture<'a, Result<(), HistoryError>>;

    /// Checks that the archive can restore what `state` says, and deletes the files that only times before `cutoff` need.
    fn verify_and_prune(&self, state: Arc<State>, cutoff: Time) -> BoxFuture<'_, Result<(), HistoryError>>;
}

/// What a node's configuration says about the continuous backup.
pub enum BackupSetting {
    /// If the backup is on and this node becomes the leader, it reports a failure instead of silently turning it off.
    Unset,
    /// Holds the node's archive, if it still has one, so that the end of the backup can be recorded there.
    Off(Option<Arc<dyn BackupArchive>>),
    On {
        archive: Arc<dyn BackupArchive>,
        window: Span,
    },
}

/// Runs until `shutdown`.
pub async fn run(context: ReconcileContext, setting: BackupSetting, shutdown: CancellationToken) {
    let work = async {
        match &setting {
            BackupSetting::On { archive, window } => {
                let writer = LogWriter {
                    context: &context,
                    archive: &**archive,
                    reported: None,
                    next_scan: Duration::ZERO,
                };
                tokio::join!(biased; writer.run(&shutdown), run_upkeep(&context, &**archive, *window));
            }
            BackupSetting::Unset | BackupSetting::Off(_) => run_without_backup(&context, &setting).await,
        }
    };
    shutdown.run_until_cancelled(work).await;
}

async fn run_without_backup(context: &ReconcileContext, setting: &BackupSetting) {
    let changes = context.consensus.watch();
    let reason = format!(
        "the leader, {}, has no `history.backup_days`: set it on every node, or set it to 0 to turn the backup off",
        context.node
    );
    let (mut delay, mut is_end_recorded) = (POLL_INTERVAL, false);
    loop {
        context.runtime.sleep(delay).await;
        let state = context.consensus.local();
        if !changes.borrow().is_leader || state.is_observing() {
            continue;
        }
        let BackupSetting::Off(archive) = setting else {
            let problem = state.backup_progress().map(|progress| progress.problem.as_ref());
            if problem.is_some_and(|problem| problem.is_none_or(|(_, recorded)| *recorded != reason)) {
                record(context, BackupStep::Failed(reason.clone())).await;
            }
            continue;
        };
        if state.backup_progress().is_some() {
            record(context, BackupStep::Stopped).await;
            is_end_recorded = false;
        }
        if !is_end_recorded && let Some(archive) = archive.as_deref() {
            let stored = store_end(archive, state.backup_progress()).await.inspect_err(|error| {
                tracing::warn!(%error, "failed to record in the archive that the continuous backup has ended");
            });
            is_end_recorded = stored.is_ok();
            delay = if is_end_recorded { POLL_INTERVAL } else { (delay * 2).min(MAX_RETRY_DELAY) };
        }
    }
}

/// Archives the command that has turned the backup off. If it is too late for that, the archive only records the loss.
async fn store_end(archive: &dyn BackupArchive, last: Option<&BackupProgress>) -> Result<(), HistoryError> {
    let after = last.filter(|progress| progress.full.is_some()).map(|progress| progress.archived.index);
    let CommittedLog { state, applied, commands } = archive.read_log(after).await?;
    match after.zip(commands) {
        Some((after, commands)) => archive.store_log(&state, (after, applied), commands).await.map(drop),
        None => archive.record_end(&state, applied).await,
    }
}

/// Archives what the loop has left, when a node stops. The next leader finds the upload, so nothing has to be recorded.
pub async fn upload_rest(archive: &dyn BackupArchive) -> Result<(), HistoryError> {
    let known = archive.read_log(None).await?.state;
    if known.is_observing() {
        return Ok(());
    }
    let Some(progress) = known.backup_progress() else { return Ok(()) };
    let after = progress.full.map(|_| progress.archived.index);
    let CommittedLog { state, applied, commands } = archive.read_log(after).await?;
    let has_same_key = state.active_data_key().and_then(|key| key.root) == progress.root_key;
    let continues_after = if has_same_key { after } else { None };
    let stored = match continues_after.zip(commands) {
        Some((_, commands)) if commands.iter().all(is_own_report) => return Ok(()),
        Some((after, commands)) => archive.store_log(&state, (after, applied), commands).await.map(drop),
        None => return archive.store_full(state, applied).await,
    };
    match stored {
        Err(error) if error.is_damage() || matches!(error, HistoryError::OlderCopy) => {
            archive.store_full(state, applied).await
        }
        stored => stored,
    }
}

struct LogWriter<'a> {
    context: &'a ReconcileContext,
    archive: &'a dyn BackupArchive,
    /// The uptime at which a failure was last recorded.
    reported: Option<Duration>,
    /// Until this uptime, the log is not read again unless the state has records that are not archived.
    next_scan: Duration,
}

impl LogWriter<'_> {
    async fn run(mut self, shutdown: &CancellationToken) {
        let ReconcileContext { consensus, runtime, .. } = self.context;
        let (mut changes, mut next_upload, mut retry_delay) =
            (consensus.watch(), Duration::ZERO, POLL_INTERVAL);
        loop {
            let is_leader = changes.borrow_and_update().is_leader;
            let state = consensus.local();
            let mut max_wait = POLL_INTERVAL;
            if !is_leader || state.level() < Level::FIFTH || state.active_data_key().is_none() {
                runtime.sleep(POLL_INTERVAL / 10).await;
            } else if state.backup_progress().is_none() {
                record(self.context, BackupStep::Started).await;
            } else if state.is_observing() {
                // Only the confirmation makes a restored cluster the archive's writer.
            } else if runtime.uptime() < next_upload && !state.has_attempt_awaiting_archive() {
                max_wait = next_upload.saturating_sub(runtime.uptime());
            } else {
                match self.upload(&state).await {
                    Ok(None) => {}
                    Ok(Some(step)) => {
                        (next_upload, retry_delay) = (runtime.uptime() + LOG_INTERVAL, POLL_INTERVAL);
                        record(self.context, step).await;
                    }
                    Err(error) => {
                        self.report_failure(error.to_string()).await;
                        runtime.sleep(retry_delay).await;
                        retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
                        continue;
                    }
                }
            }
            drop(state);
            if !self.context.wait_for_change(&mut changes, max_wait, shutdown).await {
                return;
            }
        }
    }

    /// Archives what is new, and returns what to record.
    async fn upload(&mut self, known: &State) -> Result<Option<BackupStep>, HistoryError> {
        let Some(progress) = known.backup_progress() else { return Ok(None) };
        match self.upload_log(known, progress).await {
            Err(HistoryError::OlderCopy) => {
                tracing::info!(
                    "the archive is a copy that lacks the newest uploads; continuing with a full backup"
                );
                let log = self.archive.read_log(None).await?;
                self.upload_full(log).await.map(Some)
            }
            Err(error) if error.is_damage() && progress.full.is_some() => {
                Ok(Some(BackupStep::Damaged(error.to_string())))
            }
            uploaded => uploaded,
        }
    }

    async fn upload_log(
        &mut self,
        known: &State,
        progress: &BackupProgress,
    ) -> Result<Option<BackupStep>, HistoryError> {
        let (archive, uptime) = (self.archive, self.context.runtime.uptime());
        if known.has_archived_all_records() && uptime < self.next_scan {
            return self.report_if_slow(SLOW_UPLOAD, archive.send_heartbeat(known)).await.map(|()| None);
        }
        let after = progress.full.map(|_| progress.archived.index);
        let mut log = archive.read_log(after).await?;
        // A restore must need only one root key, so a new one begins with a full backup.
        let has_same_key = log.state.active_data_key().and_then(|key| key.root) == progress.root_key;
        let continues_after = if has_same_key { after } else { None };
        let Some((after, commands)) = continues_after.zip(log.commands.take()) else {
            return self.upload_full(log).await.map(Some);
        };
        let CommittedLog { state, applied, .. } = log;
        let is_routine_due = state.now().since(progress.archived.at) >= ROUTINE_INTERVAL
            || commands.len() > MAX_ROUTINE_COMMANDS;
        // Once routine commands are due, only this loop's own reports may still wait.
        let may_wait = if is_routine_due { is_own_report } else { is_routine };
        if state.has_archived_all_records() && commands.iter().all(may_wait) {
            self.next_scan = uptime + LOG_INTERVAL;
            return self.report_if_slow(SLOW_UPLOAD, archive.send_heartbeat(known)).await.map(|()| None);
        }
        let bytes =
            self.report_if_slow(SLOW_UPLOAD, archive.store_log(&state, (after, applied), commands)).await?;
        Ok(Some(BackupStep::LogStored { point: state.backup_point(applied), bytes }))
    }

    async fn upload_full(&mut self, log: CommittedLog) -> Result<BackupStep, HistoryError> {
        let (archive, CommittedLog { state, applied, .. }) = (self.archive, log);
        let (point, root_key) =
            (state.backup_point(applied), state.active_data_key().and_then(|key| key.root));
        self.report_if_slow(SLOW_FULL_UPLOAD, archive.store_full(state, applied)).await?;
        Ok(BackupStep::FullStored { point, root_key, restarts_log: true })
    }

    async fn report_if_slow<T>(&mut self, limit: Duration, upload: impl Future<Output = T>) -> T {
        let (mut upload, runtime) = (std::pin::pin!(upload), &self.context.runtime);
        tokio::select! {
            biased;
            stored = &mut upload => stored,
            () = runtime.sleep(limit) => {
                self.report_failure(format!("the archive has not responded for {} seconds", limit.as_secs())).await;
                upload.await
            }
        }
    }

    async fn report_failure(&mut self, reason: String) {
        let (state, now) = (self.context.consensus.local(), self.context.runtime.uptime());
        let recorded = state.backup_progress().and_then(|progress| progress.problem.as_ref());
        let is_recent = self.reported.is_some_and(|at| now < at + REPORT_INTERVAL);
        // The text is compared only to keep the record current, so rewording it costs one more record.
        // The state may have truncated the recorded reason.
        if recorded.is_none_or(|(_, recorded)| !reason.starts_with(recorded) && !is_recent) {
            tracing::error!(reason, "the continuous backup is failing");
            self.reported = Some(now);
            record(self.context, BackupStep::Failed(reason)).await;
        }
    }
}

/// Archiving the report of an upload would cause the next report. It is archived with the next command instead.
fn is_own_report((_, command): &LoggedCommand) -> bool {
    StampedCommand::decode(command).is_ok_and(|stamped| {
        matches!(
            stamped.command,
            Command::RecordBackupProgress(RecordBackupProgress { step: BackupStep::LogStored { .. } })
        )
    })
}

/// Whether the command is a report that repeats even in an idle cluster. If a restore loses it, a new one follows.
fn is_routine(logged: &LoggedCommand) -> bool {
    let is_report = |stamped: StampedCommand| {
        matches!(
            stamped.command,
            Command::Tick(_)
                | Command::RecordClockLead(_)
                | Command::ReportInstance(_)
                | Command::ConnectInstance(_)
                | Command::ConfirmConnections(_)
                | Command::ReportInstanceState(_)
                | Command::ReportBlocker(_)
                | Command::ReportDelivery(_)
                | Command::RecordAccounts(_)
                | Command::RecordHealth(_)
                | Command::RecordAuditDelivery(_)
        )
    };
    StampedCommand::decode(&logged.1).is_ok_and(is_report) || is_own_report(logged)
}

async fn run_upkeep(context: &ReconcileContext, archive: &dyn BackupArchive, window: Span) {
    let (changes, runtime) = (context.consensus.watch(), &context.runtime);
    let (mut delay, mut next_attempt, mut has_verified, mut was_failing) =
        (POLL_INTERVAL, Duration::ZERO, false, false);
    loop {
        runtime.sleep(POLL_INTERVAL).await;
        let state = context.consensus.local();
        if !changes.borrow().is_leader || state.is_observing() {
            continue;
        }
        let Some(progress) = state.backup_progress() else { continue };
        let is_failing = progress.problem.is_some();
        if std::mem::replace(&mut was_failing, is_failing) != is_failing {
            (delay, next_attempt) = (POLL_INTERVAL, Duration::ZERO);
        }
        if runtime.uptime() < next_attempt {
            continue;
        }
        let has_failed = if is_failing {
            // Uploads may fail just because the archive is full, which pruning can fix. The failure is reported already.
            let pruned = archive.verify_and_prune(Arc::clone(&state), cutoff(runtime.now(), window)).await;
            drop(
                pruned.inspect_err(
                    |error| tracing::debug!(%error, "failed to prune an archive that is failing"),
                ),
            );
            true
        } else {
            // Verify once after each start, because the archive may have changed while the node was down.
            let verified = if has_verified { progress.verified } else { None };
            let progress = BackupProgress { verified, ..progress.clone() };
            let step = match next_upkeep(archive, &state, &progress, window, runtime.now()).await {
                Ok(None) | Err(HistoryError::OlderCopy) => continue,
                Ok(Some(step)) => step,
                Err(error) if error.is_damage() => BackupStep::Damaged(error.to_string()),
                Err(error) => BackupStep::UpkeepFailed(error.to_string()),
            };
            has_verified |= step == BackupStep::Verified;
            let has_failed = matches!(step, BackupStep::Damaged(_) | BackupStep::UpkeepFailed(_));
            if !matches!(step, BackupStep::UpkeepFailed(_)) || progress.upkeep_problem.is_none() {
                record(context, step).await;
            }
            has_failed
        };
        delay = if has_failed { (delay * 2).min(MAX_UPKEEP_RETRY_DELAY) } else { POLL_INTERVAL };
        next_attempt = runtime.uptime() + delay.saturating_sub(POLL_INTERVAL);
    }
}

const fn cutoff(now: Time, window: Span) -> Time {
    Time(now.0.saturating_sub(window.0))
}

async fn next_upkeep(
    archive: &dyn BackupArchive,
    state: &Arc<State>,
    progress: &BackupProgress,
    window: Span,
    now: Time,
) -> Result<Option<BackupStep>, HistoryError> {
    let Some(full) = progress.full.filter(|full| full.index <= progress.archived.index) else {
        return Ok(None);
    };
    let is_full_due = now.since(full.at) >= FULL_INTERVAL.min(Span(window.0 / 2))
        || progress.log_files >= MAX_LOG_FILES
        || progress.log_bytes >= MAX_LOG_BYTES;
    // A full backup is verified before the next one, unless that keeps failing.
    let is_unverified = progress.verified.is_none_or(|at| at < full.at || now.since(at) >= VERIFY_INTERVAL);
    if is_full_due && (!is_unverified || progress.upkeep_problem.is_some()) {
        let CommittedLog { state: newest, applied, .. } = archive.read_log(None).await?;
        let (point, root_key) =
            (newest.backup_point(applied), newest.active_data_key().and_then(|key| key.root));
        let stored = archive.store_full(newest, applied).await;
        if matches!(stored, Err(HistoryError::Storage { .. })) {
            // Pruning may make room for the next attempt. It must keep the recorded backup, even if a failed
            // upload has left a newer one.
            let pruned = archive.verify_and_prune(Arc::clone(state), cutoff(now, window).min(full.at)).await;
            if let Some(damage) = pruned.err().filter(HistoryError::is_damage) {
                return Err(damage);
            }
        }
        stored?;
        return Ok(Some(BackupStep::FullStored { point, root_key, restarts_log: false }));
    }
    if !is_unverified && progress.upkeep_problem.is_none() {
        return Ok(None);
    }
    archive.verify_and_prune(Arc::clone(state), cutoff(now, window)).await?;
    Ok(Some(BackupStep::Verified))
}

async fn record(context: &ReconcileContext, step: BackupStep) {
    propose(context, RecordBackupProgress { step }.into()).await;
}
