//! Where a state machine stores its state: on disk or, in a simulation, in memory.

use std::{io, sync::Arc};

use model::{State, audit::AuditRecord, ledger::LedgerEntry, table::RowRecord};

use super::{Snapshot, SnapshotDir, SnapshotFile, StatePosition, StateWriter};
use crate::{
    background::{run_blocking, run_in_background},
    disk::is_disk_full,
    raft::{SharedTypeConfig, TypeConfig},
};

/// Clones share the storage.
pub(crate) trait StateStorage: Clone + Send + Sync + 'static {
    /// Selects the async runtime.
    type Config: SharedTypeConfig;
    type Snapshot: Send + 'static;

    /// Appends to the history. Called before [`StateStorage::write`] is called with the corresponding changes.
    fn append_history(&self, audit: Vec<AuditRecord>, ledger: Vec<LedgerEntry>);

    /// Queues changed records. They become durable later.
    fn write(
        &self,
        records: Vec<RowRecord>,
        position: StatePosition,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Announces a snapshot of everything written so far.
    fn begin_snapshot(&self, position: StatePosition) -> impl Future<Output = io::Result<()>> + Send;

    /// Builds the announced snapshot, which is durable when this returns. Writes may continue in the meantime.
    fn build_snapshot(
        &self,
        state: State,
        position: StatePosition,
    ) -> impl Future<Output = io::Result<Snapshot<Self::Snapshot>>> + Send;

    /// Replaces the whole state with a snapshot from another node, which is verified and durable when this returns.
    fn install_snapshot(
        &self,
        snapshot: Self::Snapshot,
    ) -> impl Future<Output = io::Result<(State, StatePosition)>> + Send;

    fn newest_snapshot(&self) -> Option<Snapshot<Self::Snapshot>>;
}

/// Stores snapshots in files, and the changes since the newest snapshot in sled.
#[derive(Clone)]
pub(crate) struct DiskStorage {
    writer: StateWriter,
    snapshots: Arc<SnapshotDir>,
}

impl DiskStorage {
    pub(crate) const fn new(writer: StateWriter, snapshots: Arc<SnapshotDir>) -> Self {
        Self { writer, snapshots }
    }
}

impl StateStorage for DiskStorage {
    type Config = TypeConfig;
    type Snapshot = SnapshotFile;

    fn append_history(&self, audit: Vec<AuditRecord>, ledger: Vec<LedgerEntry>) {
        self.writer.history().audit.append(audit);
        self.writer.history().ledger.append(ledger);
    }

    async fn write(&self, records: Vec<RowRecord>, position: StatePosition) -> io::Result<()> {
        self.writer.write(records, position).await
    }

    async fn begin_snapshot(&self, position: StatePosition) -> io::Result<()> {
        self.writer.begin_snapshot(position).await
    }

    async fn build_snapshot(&self, state: State, position: StatePosition) -> io::Result<Snapshot> {
        loop {
            let (dir, history) = (Arc::clone(&self.snapshots), self.writer.history().clone());
            let (state, position) = (state.clone(), position.clone());
            let write = move || {
                // A snapshot allows the log to be purged, so the history derived from it must be durable first.
                history.flush()?;
                dir.write(&state, position)
            };
            match run_in_background("snapshot-writer", write).await {
                // The log is not purged while this waits.
                Err(error) if is_disk_full(&error) => {
                    tracing::warn!(%error, "no disk space to build a snapshot; retrying once space is freed");
                    self.writer.wait_for_space().await;
                }
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("a snapshot cannot be written: {error}"),
                    ));
                }
                Ok(snapshot) => {
                    self.writer.finish_snapshot(snapshot.header().position.clone()).await?;
                    return Ok(Snapshot { meta: snapshot.meta(), snapshot });
                }
            }
        }
    }

    async fn install_snapshot(&self, snapshot: SnapshotFile) -> io::Result<(State, StatePosition)> {
        let (dir, history) = (Arc::clone(&self.snapshots), self.writer.history().clone());
        let (snapshot, state) = run_blocking(move || {
            let state = snapshot.load()?;
            history.adopt(&state)?;
            Ok((dir.adopt(snapshot.without_state())?, state))
        })
        .await?;
        let position = snapshot.header().position.clone();
        self.writer.replace(position.clone()).await?;
        Ok((state, position))
    }

    fn newest_snapshot(&self) -> Option<Snapshot> {
        self.snapshots.newest().map(|snapshot| Snapshot { meta: snapshot.meta(), snapshot })
    }
}
