//! Decides whether a starting node may serve: not if its cluster was superseded, or has disks that are older than the archive.
//!
//! - The node's fence stays closed until the archive has responded. If the archive is ahead of this node, the fence stays
//!   closed until a quorum has shown that the cluster has everything that the archive has.
//! - An archive that is unavailable must not take the cluster down, so the node then starts, and the leader checks later.
//! - A node that this check has stopped before does not start without the archive. The stop file records the reason.

use std::{fs, io, path::PathBuf, time::Duration};

use archive::{HistoryError, backup::Replay};
use history::files;
use model::{command::StampedCommand, ledger::LedgerFact};
use tokio::time::{sleep, timeout};
use workers::backup::BackupInfo;

use super::NodeArchive;

const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(5);
const QUORUM_RETRY_DELAY: Duration = Duration::from_millis(100);
const STOP_FILE: &str = "stopped-by-archive";

impl NodeArchive {
    /// Opens or closes the fence. This waits for a quorum, and for the confirmation of a restore, without a limit.
    pub async fn check_at_start(&self) {
        if self.cluster.local_state().is_rehearsal() {
            return self.fence.open();
        }
        let stop_file = self.stop_file();
        let outcome = match (self.compare_with_archive().await, fs::read_to_string(&stop_file)) {
            (Ok(()), _) => files::remove_if_exists(&stop_file),
            (Err(error), Err(unread)) if unread.kind() == io::ErrorKind::NotFound => {
                if self.fence.stop_reason().is_none() {
                    tracing::warn!(%error, "failed to compare the state with the archive; starting anyway");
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
    }

    async fn compare_with_archive(&self) -> Result<(), HistoryError> {
        let position = timeout(ARCHIVE_TIMEOUT, self.read_position()).await;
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

    /// Replays the end of the log too, because a node that starts after a crash has not applied it yet.
    fn unarchived_revocations(&self) -> io::Result<Vec<String>> {
        let node = self.cluster.read_as_survivor()?;
        let (stored, info) =
            (node.state.ledger_head().sequence, BackupInfo::of(&node.state, node.applied, 0));
        let mut replay = Replay::from_state(node.state, node.applied, info);
        for (index, command) in &node.commands {
            replay.apply(*index, &StampedCommand::decode(command).map_err(io::Error::other)?);
        }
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
        | LedgerFact::Declared(_) => false,
    }
}
