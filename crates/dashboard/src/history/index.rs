//! Finds the records that people made in an audit log that mostly holds records of nodes.
//!
//! For each block of the log, the index stores which objects people changed, so that a search can skip the other
//! blocks. Blocks that are not indexed yet are always read, so the index affects only speed, never results.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use model::{State, audit::AuditRecord, time::Time};

use super::record::{is_by_person, parent_object};
use crate::DashboardContext;

/// The audit log decodes records in blocks of this size.
const BLOCK_SIZE: u64 = 64;
const INDEX_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) type IndexKey = u32;

/// Uses 16 bytes per block and at most 8 per record made by a person, which is small compared with the log.
#[derive(Default)]
pub(crate) struct AuditIndex {
    /// For each block, the sorted keys of the records made by people. `None` until the block is indexed.
    blocks: RwLock<Vec<Option<Box<[IndexKey]>>>>,
    is_started: AtomicBool,
}

/// Selects the blocks that a search reads. The search's predicate still decides which records match.
pub(crate) enum BlockFilter {
    All,
    People,
    /// Records made by people that have one of these keys.
    Keys(Vec<IndexKey>),
}

pub(crate) struct AuditSearch {
    pub(crate) block_filter: BlockFilter,
    pub(crate) from: Time,
    /// Exclusive.
    pub(crate) until: Time,
    /// An exclusive upper bound for the sequence number.
    pub(crate) before: u64,
    pub(crate) max_results: usize,
    pub(crate) max_records_read: u64,
}

#[derive(Default)]
pub(crate) struct AuditSearchResult {
    /// Newest first.
    pub(crate) records: Vec<AuditRecord>,
    /// If the search hit a limit, the sequence number and time of the oldest record that it examined.
    pub(crate) stopped_at: Option<(u64, Time)>,
}

pub(super) fn index_key(value: impl Hash) -> IndexKey {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    // Half of the hash is enough: a collision only causes one block to be read unnecessarily.
    hasher.finish() as IndexKey
}

impl AuditIndex {
    /// Starts the task that keeps the index up to date, unless it is running.
    /// The index is therefore built only on nodes whose dashboard is used.
    pub(super) fn ensure_started(context: &Arc<DashboardContext>) {
        if context.audit_index.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        let context = Arc::clone(context);
        tokio::spawn(async move {
            loop {
                let shared = Arc::clone(&context);
                let fill = move || {
                    shared
                        .audit_index
                        .index_missing_blocks(&shared.consensus.local(), || shared.shutdown.is_cancelled())
                };
                if let Err(error) = tokio::task::spawn_blocking(fill).await {
                    tracing::warn!(%error, "failed to index the audit log; indexing has stopped");
                    return;
                }
                if context.shutdown.run_until_cancelled(tokio::time::sleep(INDEX_INTERVAL)).await.is_none() {
                    return;
                }
            }
        });
    }

    /// Indexes all complete blocks that are not indexed yet, newest first.
    pub(crate) fn index_missing_blocks(&self, state: &State, should_stop: impl Fn() -> bool) {
        let complete = ((state.audit_head().sequence + 1) / BLOCK_SIZE) as usize;
        let missing: Vec<usize> = {
            let mut blocks = self.blocks.write().unwrap_or_else(PoisonError::into_inner);
            let length = blocks.len().max(complete);
            blocks.resize(length, None);
            (0..complete).rev().filter(|block| blocks[*block].is_none()).collect()
        };
        for block in missing.into_iter().take_while(|_| !should_stop()) {
            let first = block as u64 * BLOCK_SIZE;
            let records = state
                .audit()
                .range(first..=first + BLOCK_SIZE - 1)
                .filter(|record| is_by_person(state, record));
            let mut keys: Vec<IndexKey> = records
                .flat_map(|record| [index_key(parent_object(&record.object).as_ref()), index_key(record.at)])
                .collect();
            keys.sort_unstable();
            keys.dedup();
            self.blocks.write().unwrap_or_else(PoisonError::into_inner)[block] = Some(keys.into());
        }
    }

    /// Searches from the newest record to the oldest. This blocks, so run it on the blocking thread pool.
    pub(crate) fn search(
        &self,
        state: &State,
        search: &AuditSearch,
        is_match: impl Fn(&AuditRecord) -> bool,
    ) -> AuditSearchResult {
        let (first, end) = (
            first_sequence_at(state, search.from),
            first_sequence_at(state, search.until).min(search.before),
        );
        let (mut found, mut records_read) = (AuditSearchResult::default(), 0);
        if first >= end {
            return found;
        }
        let mut oldest = (end, search.until);
        let mut blocks = (first / BLOCK_SIZE..=(end - 1) / BLOCK_SIZE).rev();
        while let Some(block) = self.next_candidate_block(&mut blocks, &search.block_filter) {
            if records_read >= search.max_records_read {
                return AuditSearchResult { stopped_at: Some(oldest), ..found };
            }
            records_read += BLOCK_SIZE;
            let sequences = (block * BLOCK_SIZE).max(first)..=((block + 1) * BLOCK_SIZE).min(end) - 1;
            for record in state.audit().range(sequences).rev() {
                let position = (record.sequence, record.at);
                if is_match(&record) {
                    if found.records.len() == search.max_results {
                        return AuditSearchResult { stopped_at: Some(oldest), ..found };
                    }
                    found.records.push(record);
                }
                oldest = position;
            }
        }
        found
    }

    fn next_candidate_block(
        &self,
        numbers: &mut impl Iterator<Item = u64>,
        block_filter: &BlockFilter,
    ) -> Option<u64> {
        let blocks = self.blocks.read().unwrap_or_else(PoisonError::into_inner);
        numbers.find(|number| match (blocks.get(*number as usize).and_then(Option::as_deref), block_filter) {
            (None, _) | (_, BlockFilter::All) => true,
            (Some([]), _) => false,
            (Some(_), BlockFilter::People) => true,
            (Some(keys), BlockFilter::Keys(search_keys)) => {
                search_keys.iter().any(|key| keys.binary_search(key).is_ok())
            }
        })
    }
}

/// Returns the sequence number of the first record at or after `at`. Record times never decrease.
fn first_sequence_at(state: &State, at: Time) -> u64 {
    let (mut low, mut high) = (1, state.audit_head().sequence + 1);
    if at > state.now() {
        return high;
    }
    while low < high && at > state.founded_at() {
        let middle = low.midpoint(high);
        if state.audit().get(middle).is_some_and(|record| record.at < at) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
