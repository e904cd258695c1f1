//! An in-memory disk. Unflushed writes may be lost in a crash.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use model::{State, name::NodeId, table::RowRecord};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use uuid::Uuid;

use super::types::{Member, SimTypeConfig};
use crate::{
    log::MemoryLog,
    machine::{RestoreError, StatePosition},
    node::restored_node::FIRST_ENTRY,
    raft::{Membership, StoredMembership, log_id},
    sync::lock,
};

/// Which unflushed writes a crash loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashLoss {
    /// Only the process ended: the page cache keeps everything.
    Nothing,
    /// The power failed: a random prefix of the unflushed writes has reached the disk.
    Unflushed,
}

/// The state on the disk.
#[derive(Clone, Default)]
pub(super) struct StoredState {
    rows: BTreeMap<(u8, Vec<u8>), Vec<u8>>,
    position: StatePosition,
    unflushed: Vec<StateWrite>,
    pub(super) snapshot: Option<MemorySnapshot>,
}

/// Always durable, like a file that was renamed into place.
#[derive(Clone, Debug)]
pub(crate) struct MemorySnapshot {
    pub(super) position: StatePosition,
    pub(super) records: Arc<Vec<RowRecord>>,
}

#[derive(Clone)]
enum StateWrite {
    Batch(Vec<RowRecord>, StatePosition),
    /// Replaces everything. The snapshot itself is already durable.
    Replace(MemorySnapshot),
}

impl StoredState {
    pub(super) fn write(&mut self, records: Vec<RowRecord>, position: StatePosition) {
        self.unflushed.push(StateWrite::Batch(records, position));
    }

    pub(super) fn unflushed_count(&self) -> usize {
        self.unflushed.len()
    }

    pub(super) fn flush(&mut self) {
        self.flush_first(self.unflushed.len());
    }

    fn flush_first(&mut self, count: usize) {
        for write in self.unflushed.drain(..count) {
            match write {
                StateWrite::Batch(records, position) => {
                    for RowRecord { table, key, value } in records {
                        match value {
                            Some(value) => drop(self.rows.insert((table, key), value)),
                            None => drop(self.rows.remove(&(table, key))),
                        }
                    }
                    self.position = position;
                }
                StateWrite::Replace(MemorySnapshot { position, records }) => {
                    let rows = records.iter().cloned();
                    self.rows = rows.filter_map(|row| Some(((row.table, row.key), row.value?))).collect();
                    self.position = position;
                }
            }
        }
    }

    /// Replaces the whole state. The snapshot, which a restart starts from, is stored immediately, and the rows with
    /// the next flush.
    pub(super) fn replace(&mut self, snapshot: MemorySnapshot) {
        self.unflushed.push(StateWrite::Replace(snapshot.clone()));
        self.snapshot = Some(snapshot);
    }

    /// Reads and checks the state as a restarted node does.
    fn load(&mut self) -> Result<(State, StatePosition), RestoreError> {
        self.flush();
        let records = self.rows.iter().map(|((table, key), value)| {
            Ok::<_, RestoreError>(RowRecord { table: *table, key: key.clone(), value: Some(value.clone()) })
        });
        let state = State::load(records)?;
        if state.digest() == self.position.digest {
            Ok((state, self.position.clone()))
        } else {
            Err(RestoreError::Digest)
        }
    }
}

struct DiskContent {
    log: MemoryLog<SimTypeConfig>,
    stored: Arc<Mutex<StoredState>>,
    storage: Uuid,
    latency: (Duration, Duration),
    rng: SmallRng,
}

/// A node's disk, which outlives the node. Clones share the disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<DiskContent>>);

impl SimDisk {
    /// An empty disk. `seed` determines its latencies and losses.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let content = DiskContent {
            log: MemoryLog::default(),
            stored: Arc::default(),
            storage: new_storage(&mut rng),
            latency: (Duration::from_micros(200), Duration::from_millis(2)),
            rng,
        };
        Self(Arc::new(Mutex::new(content)))
    }

    /// Returns the UUID of the storage. It changes when the disk is wiped.
    #[must_use]
    pub fn storage(&self) -> Uuid {
        self.lock().storage
    }

    /// Erases all content. No node may be running on the disk.
    pub fn wipe(&self) {
        let mut content = self.lock();
        (content.log, content.stored) = Default::default();
        content.storage = new_storage(&mut content.rng);
    }

    pub(super) fn renew_storage_id(&self) -> Uuid {
        let mut content = self.lock();
        content.storage = new_storage(&mut content.rng);
        content.storage
    }

    /// Prepares the disk for `node` as the first node of a restored cluster. Returns the state and the index of the
    /// entry that represents it.
    pub fn init_restored_node(&self, node: NodeId) -> (State, u64) {
        let (term, index) = FIRST_ENTRY;
        let member = Member { address: format!("{node}:1"), storage: self.storage() };
        let membership = Membership::new(vec![BTreeSet::from([node.0])], BTreeMap::from([(node.0, member)]));
        let membership = membership.expect("the voter is a member");
        let state = State::default();
        let position = StatePosition {
            applied: Some(FIRST_ENTRY),
            membership: StoredMembership::new(Some(log_id(term, index)), membership),
            digest: state.digest(),
        };
        let records = Arc::new(state.grouped_records().collect());
        lock(&self.lock().stored).replace(MemorySnapshot { position, records });
        (state, index)
    }

    /// Makes flushes take between `min` and `max` from now on.
    pub fn set_latency(&self, min: Duration, max: Duration) {
        self.lock().latency = (min, max);
    }

    /// Simulates a crash of the node that uses the disk, and discards any later writes from it. Returns the number of
    /// log writes that were lost.
    pub fn crash(&self, loss: CrashLoss) -> usize {
        let mut content = self.lock();
        let mut stored = lock(&content.stored).clone();
        let unflushed = content.log.unflushed_count();
        let survivors = match loss {
            CrashLoss::Nothing => unflushed,
            CrashLoss::Unflushed => content.rng.random_range(0..=unflushed),
        };
        content.log = content.log.crash_keeping(survivors);
        if loss == CrashLoss::Unflushed {
            let survivors = content.rng.random_range(0..=stored.unflushed_count());
            stored.flush_first(survivors);
            stored.unflushed.clear();
        }
        content.stored = Arc::new(Mutex::new(stored));
        unflushed - survivors
    }

    pub(super) fn log(&self) -> MemoryLog<SimTypeConfig> {
        self.lock().log.clone()
    }

    pub(super) fn latency(&self) -> Duration {
        let mut content = self.lock();
        let (min, max) = content.latency;
        content.rng.random_range(min..=max)
    }

    pub(super) fn open(&self) -> Result<OpenedDisk, RestoreError> {
        let content = self.lock();
        let (state, position) = lock(&content.stored).load()?;
        let snapshot =
            lock(&content.stored).snapshot.as_ref().and_then(|snapshot| snapshot.position.applied());
        if let Some(applied) = position.applied().max(snapshot) {
            content.log.truncate_conflicting(applied);
        }
        Ok(OpenedDisk { log: content.log.clone(), stored: Arc::clone(&content.stored), state, position })
    }

    fn lock(&self) -> MutexGuard<'_, DiskContent> {
        lock(&self.0)
    }
}

fn new_storage(rng: &mut SmallRng) -> Uuid {
    Uuid::from_u128(rng.random())
}

pub(super) struct OpenedDisk {
    pub(super) log: MemoryLog<SimTypeConfig>,
    pub(super) stored: Arc<Mutex<StoredState>>,
    pub(super) state: State,
    pub(super) position: StatePosition,
}
