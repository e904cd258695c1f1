//! Stores a simulated node's state on its in-memory disk, and reports applied entries to the observer.

use std::{
    io,
    sync::{Arc, Mutex},
};

use model::{State, audit::AuditRecord, ledger::LedgerEntry, name::NodeId, table::RowRecord};

use super::{
    NodeObserver, StateChange,
    disk::{MemorySnapshot, StoredState},
    log::committed_entries,
    types::SimTypeConfig,
};
use crate::{
    log::MemoryLog,
    machine::{RestoreError, Snapshot, StatePosition, StateStorage},
    raft::SnapshotMeta,
    sync::lock,
};

/// The store is flushed when this many batches wait.
const CHECKPOINT_BATCHES: usize = 64;

#[derive(Clone)]
pub(crate) struct MemoryStorage {
    pub(super) node: NodeId,
    pub(super) stored: Arc<Mutex<StoredState>>,
    pub(super) log: MemoryLog<SimTypeConfig>,
    pub(super) observer: Arc<dyn NodeObserver>,
}

impl MemoryStorage {
    fn report(&self, position: &StatePosition, installed: bool) {
        let Some((term, index)) = position.applied else { return };
        let applied = StateChange { index, term, digest: position.digest, installed };
        self.observer.on_applied(self.node, applied, &|from, to| committed_entries(&self.log, from, to));
    }
}

impl StateStorage for MemoryStorage {
    type Config = SimTypeConfig;
    type Snapshot = MemorySnapshot;

    /// The heads of both chains are part of the state and its digest; the entries are not stored.
    fn append_history(&self, _: Vec<AuditRecord>, _: Vec<LedgerEntry>) {}

    async fn write(&self, records: Vec<RowRecord>, position: StatePosition) -> io::Result<()> {
        self.report(&position, false);
        let mut stored = lock(&self.stored);
        stored.write(records, position);
        if stored.unflushed_count() >= CHECKPOINT_BATCHES {
            stored.flush();
        }
        Ok(())
    }

    async fn begin_snapshot(&self, _position: StatePosition) -> io::Result<()> {
        Ok(())
    }

    async fn build_snapshot(
        &self,
        state: State,
        position: StatePosition,
    ) -> io::Result<Snapshot<MemorySnapshot>> {
        let snapshot = MemorySnapshot { position, records: Arc::new(state.grouped_records().collect()) };
        let mut stored = lock(&self.stored);
        stored.flush();
        stored.snapshot = Some(snapshot.clone());
        Ok(with_meta(snapshot))
    }

    async fn install_snapshot(&self, snapshot: MemorySnapshot) -> io::Result<(State, StatePosition)> {
        let records = snapshot.records.iter().cloned().map(Ok::<_, RestoreError>);
        let state = State::load(records)?;
        let position = snapshot.position.clone();
        if state.digest() != position.digest {
            return Err(RestoreError::Digest.into());
        }
        lock(&self.stored).replace(snapshot);
        self.report(&position, true);
        Ok((state, position))
    }

    fn newest_snapshot(&self) -> Option<Snapshot<MemorySnapshot>> {
        lock(&self.stored).snapshot.clone().map(with_meta)
    }
}

fn with_meta(snapshot: MemorySnapshot) -> Snapshot<MemorySnapshot> {
    let meta = SnapshotMeta {
        last_log_id: snapshot.position.applied(),
        last_membership: snapshot.position.membership.clone(),
    };
    Snapshot { meta, snapshot }
}
