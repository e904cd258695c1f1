//! Decides whether a starting node may serve: not if its cluster was superseded, or has disks that are older than the archive.
//!
//! - The node's fence stays closed until the archive has responded. If the archive is ahead of this node, the fence stays
//!   closed until a quorum has shown that the cluster has everything that the archive has.
//! - An archive that is unavailable must not take a running cluster down. If the cluster has served within
//!   the last minutes, the node therefore starts, and the leader checks later. An idle leader commits ticks
//!   to show that it serves.
//! - Disks that were rolled back, and those of a replaced cluster, look like a cluster that has been down for
//!   longer. Such a node waits for the archive. No node commits anything while it waits, because that would
//!   look like a running cluster. Peers cannot vouch for each other, because their disks may be rolled back
//!   together.
//! - Below feature level 6 an idle leader may not have ticked, so the age of the data shows nothing, and the
//!   node starts.
//! - A node that this check has stopped before does not start without the archive. The stop file records the reason.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use archive::{HistoryError, backup::Replay};
use cluster::Cluster;
use history::files;
use model::{
    State,
    command::{StampedCommand, Tick},
    ledger::LedgerFact,
    level::Level,
    time::{Span, Time},
};
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};
use workers::backup::BackupInfo;

use super::NodeArchive;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// An archive that is merely slow must not keep a node waiting forever.
const ARCHIVE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const QUORUM_RETRY_DELAY: Duration = Duration::from_millis(100);
const ARCHIVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// A cluster that has been down for at most this long may start without its archive.
const MAX_RESTART_TIME: Span = Span::minutes(5);
/// The leader commits a tick when the cluster has been idle for this long.
const MAX_IDLE_TIME: Span = Span::minutes(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const STOP_FILE: &str = "stopped-by-archive";

impl NodeArchive {
    /// Opens or closes the fence, and then runs until it is dropped, unless the cluster is a rehearsal.
    pub async fn check_at_start(&self) {
        if self.cluster.local_state().is_rehearsal() {
            return self.fence.open();
        }
        let stop_file = self.stop_file();
        let outcome = match (self.compare_or_wait().await, fs::read_to_string(&stop_file)) {
            (Ok(()), _) => files::remove_if_exists(&stop_file),
            (Err(error), Err(unread)) if unread.kind() == io::ErrorKind::NotFound => {
                if self.fence.stop_reason().is_none() {
                    tracing::warn!(
                        %error,
                        "failed to compare the state with the archive; starting anyway, although a rollback \
                         of the disks or a takeover would go unnoticed until the archive can be read"
                    );
                }
                Ok(())
            }
            (Err(_), reason) => reason.map(|reason| self.fence.close(reason)),
        };
        match outcome {
            Ok(()) => self.fence.open(),
            Err(error) => self.fence.close(format!("failed to use `{}`: {error}", stop_file.display())),
        }
        // No leader watches the archive before a restore is confirmed, and another restore may be confirmed instead.
        while self.cluster.local_state().is_observing() {
            sleep(self.archive.heartbeat_interval()).await;
            match self.read_position().await {
                Ok(_) | Err(HistoryError::OtherWriter) => {}
                Err(error) => tracing::debug!(%error, "failed to look for a takeover of the archive"),
            }
        }
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            self.tick_if_idle().await;
        }
    }

    async fn tick_if_idle(&self) {
        let is_leader = self.cluster.watch().borrow().is_leader;
        let is_idle = self.cluster.now().since(self.cluster.local_state().now()) >= MAX_IDLE_TIME;
        if is_leader
            && is_idle
            && self.fence.is_open()
            && let Err(error) = self.cluster.propose(self.node.to_string().into(), Tick {}.into()).await
        {
            tracing::debug!(%error, "failed to record that the cluster is running");
        }
    }

    /// Retries while the archive cannot be read and nothing else shows that this node's data is current.
    async fn compare_or_wait(&self) -> Result<(), HistoryError> {
        loop {
            let is_waiting = self.fence.awaits_archive();
            let limit = if is_waiting { ARCHIVE_RETRY_TIMEOUT } else { ARCHIVE_TIMEOUT };
            // A peer that finds the archive ahead commits a tick before it stops. A command therefore counts
            // only if the archive still fails afterwards.
            let earlier = self.cluster.local_state();
            let error = match self.compare_with_archive(limit).await {
                Err(error @ (HistoryError::Storage { .. } | HistoryError::Damaged { .. })) => error,
                compared => return compared,
            };
            if self.stop_file().exists() || self.fence.stop_reason().is_some() {
                return Err(error);
            }
            // Once the node waits, only what it receives from a running leader can change the answer.
            let state = if is_waiting { earlier } else { self.read_own_state().await };
            if self.may_start_unchecked(&state, is_waiting) {
                return Err(error);
            }
            if !is_waiting {
                tracing::error!(
                    %error,
                    "this node serves nothing until it can read the archive or reach a running cluster, \
                     because its data is from {} and may lack later revocations; if you are sure that the \
                     disks were not rolled back and that no restore has replaced this cluster, start the \
                     nodes without `history.backup_days` until the archive works",
                    state.now()
                );
            }
            self.fence.report_archive_wait();
            sleep(ARCHIVE_RETRY_DELAY).await;
        }
    }

    fn may_start_unchecked(&self, state: &State, is_waiting: bool) -> bool {
        let (now, last_served) = (self.cluster.now(), state.clock_time(state.now()));
        let is_recent = now.since(last_served) <= MAX_RESTART_TIME && last_served.lead_over(now).is_none();
        // A restored state has no backup until it is confirmed.
        let has_backup = state.backup_progress().is_some_and(|progress| progress.archived.index > 0);
        let must_be_recent = is_waiting || (has_backup && state.level() >= Level::SIXTH);
        is_recent || !must_be_recent
    }

    async fn read_own_state(&self) -> Arc<State> {
        let cluster = self.cluster.clone();
        let own = match spawn_blocking(move || replay_own_log(&cluster).map(|(replay, _)| replay.state)).await
        {
            Ok(Ok(state)) => Arc::new(state),
            Ok(Err(_)) | Err(_) => self.cluster.local_state(),
        };
        if own.now() > Time::default() {
            return own;
        }
        // A node with an empty disk will serve the data of its peers, so their age counts.
        loop {
            match self.cluster.read().await {
                Ok(state) => return state,
                Err(_) => sleep(QUORUM_RETRY_DELAY).await,
            }
        }
    }

    async fn compare_with_archive(&self, limit: Duration) -> Result<(), HistoryError> {
        let position = timeout(limit, self.read_position()).await;
        let position = match position.map_err(|_| self.failure(&"it did not respond in time"))? {
            // Until a restore is confirmed, the archive belongs to the original.
            Err(HistoryError::OtherWriter) if self.cluster.local_state().is_observing() => return Ok(()),
            position => position?,
        };
        loop {
            match self.check_not_rolled_back(&position).await {
                Err(HistoryError::Storage { .. }) => sleep(QUORUM_RETRY_DELAY).await,
                checked => return checked,
            }
        }
    }

    pub(super) fn stop_node(&self, reason: &HistoryError) {
        if self.fence.stop_reason().is_some() {
            return;
        }
        // The advice to a superseded node is to erase its data, which may be the only record of a revocation.
        let is_superseded = matches!(reason, HistoryError::Superseded { .. });
        let reason = match is_superseded.then(|| self.unarchived_revocations()) {
            Some(Ok(revocations)) if !revocations.is_empty() => format!(
                "it has revocations that the archive may lack, so first repeat these at the restored \
                 cluster: {}; {reason}",
                revocations.join(", ")
            ),
            Some(Err(error)) => format!(
                "it may have revocations that the archive lacks, but failed to list them ({error}), so \
                 keep a copy of its data directory; {reason}"
            ),
            Some(Ok(_)) | None => reason.to_string(),
        };
        if let Err(error) = files::write_durably(&self.stop_file(), reason.as_bytes()) {
            tracing::error!(%error, "failed to record why this node must not run");
        }
        self.fence.close(reason);
    }

    fn unarchived_revocations(&self) -> io::Result<Vec<String>> {
        let (replay, stored) = replay_own_log(&self.cluster)?;
        let archived = replay.state.backup_progress().map_or(0, |progress| progress.archived.ledger);
        // A restored cluster that has archived nothing shares the ledger up to its restore.
        let shared = replay.state.restoration().get(&0).map_or(0, |it| it.ledger.sequence).max(archived);
        let mut entries = self.cluster.history().ledger.read_range(shared + 1..=stored)?;
        entries.extend(replay.ledger.into_iter().filter(|entry| entry.sequence > shared.max(stored)));
        let facts = entries.iter().filter_map(|entry| entry.statement().ok()).map(|statement| statement.fact);
        Ok(facts
            .filter(withdraws_access)
            .map(|fact| format!("`{}` ({})", fact.subject(), fact.description()))
            .collect())
    }

    fn stop_file(&self) -> PathBuf {
        self.data_dir.join(STOP_FILE)
    }
}

/// Replays the end of the log, because a node that starts after a crash has not applied it yet. Also returns
/// the last ledger entry that the node had applied.
fn replay_own_log(cluster: &Cluster) -> io::Result<(Replay, u64)> {
    let node = cluster.read_as_survivor()?;
    let (stored, info) = (node.state.ledger_head().sequence, BackupInfo::of(&node.state, node.applied, 0));
    let mut replay = Replay::from_state(node.state, node.applied, info);
    for (index, command) in &node.commands {
        replay.apply(*index, &StampedCommand::decode(command).map_err(io::Error::other)?);
    }
    Ok((replay, stored))
}

fn withdraws_access(fact: &LedgerFact) -> bool {
    match fact {
        LedgerFact::Revocation(revocation) => revocation.lifted.is_none(),
        LedgerFact::Certificate(certificate) => certificate.revoked.is_some(),
        LedgerFact::DirectoryUser(user) => user.deleted.is_some(),
        LedgerFact::TokenRevoked(_)
        | LedgerFact::NodeRevoked(_)
        | LedgerFact::Removed { .. }
        | LedgerFact::Departure(_)
        | LedgerFact::Leaked(_) => true,
        LedgerFact::Event(_)
        | LedgerFact::Version(_)
        | LedgerFact::Current { .. }
        | LedgerFact::Grant(_)
        | LedgerFact::Cursors(_)
        | LedgerFact::Restored { .. }
        | LedgerFact::Returned { .. }
        | LedgerFact::TokenRefreshed(_)
        | LedgerFact::Fingerprints { .. }
        | LedgerFact::Paused { .. }
        | LedgerFact::Resumed { .. }
        | LedgerFact::Seen { .. }
        | LedgerFact::Declared(_) => false,
    }
}
