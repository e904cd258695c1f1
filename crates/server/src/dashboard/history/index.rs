//! Finds people's records in an audit log that is mostly the work of nodes. A node remembers which objects people have touched in
//! each block of the log, and a search skips the other blocks. A block that is not indexed yet is read, so the index only saves time.

use std::{
    hash::{DefaultHasher, Hash, Hasher as _},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use model::{State, audit::AuditRecord, time::Time};

use super::record::{is_by_person, subject};
use crate::service::context::ServiceContext;

/// The log unpacks this many records together.
const BLOCK: u64 = 64;
const INDEX_EVERY: Duration = Duration::from_secs(5);

pub(in crate::dashboard) type Key = u32;

/// It takes 16 bytes for a block and at most 8 for a person's record, a small part of what the log takes.
#[derive(Default)]
pub(crate) struct AuditIndex {
    /// By block, the sorted keys of people's records; `None` until the block is indexed.
    blocks: RwLock<Vec<Option<Box<[Key]>>>>,
    is_started: AtomicBool,
}

/// The records that a search can want. Its filter has the last word.
pub(in crate::dashboard) enum Among {
    All,
    People,
    /// People's records with one of these keys.
    Keys(Vec<Key>),
}

pub(in crate::dashboard) struct Search {
    pub(in crate::dashboard) among: Among,
    pub(in crate::dashboard) from: Time,
    /// The first instant that is not wanted.
    pub(in crate::dashboard) until: Time,
    /// The first sequence that is not wanted.
    pub(in crate::dashboard) before: u64,
    pub(in crate::dashboard) most_found: usize,
    /// The most records that it reads.
    pub(in crate::dashboard) most_read: u64,
}

#[derive(Default)]
pub(in crate::dashboard) struct Found {
    /// The newest first.
    pub(in crate::dashboard) records: Vec<AuditRecord>,
    /// The oldest sequence that was looked at, and its time, if the search stopped before its end.
    pub(in crate::dashboard) stopped: Option<(u64, Time)>,
}

pub(super) fn key(value: impl Hash) -> Key {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    // Half of the hash is enough: a collision costs one block that is read in vain.
    hasher.finish() as Key
}

impl AuditIndex {
    /// Keeps the index up to date from now on. A node whose dashboard nobody opens builds none.
    pub(super) fn start(context: &Arc<ServiceContext>) {
        if context.audit_index.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        let context = Arc::clone(context);
        tokio::spawn(async move {
            loop {
                let own = Arc::clone(&context);
                let fill =
                    move || own.audit_index.fill(&own.consensus.local(), || own.shutdown.is_cancelled());
                if let Err(error) = tokio::task::spawn_blocking(fill).await {
                    tracing::warn!(%error, "the audit log is not indexed any more");
                    return;
                }
                if context.shutdown.run_until_cancelled(tokio::time::sleep(INDEX_EVERY)).await.is_none() {
                    return;
                }
            }
        });
    }

    /// Indexes the complete blocks that are missing, the newest first.
    pub(in crate::dashboard) fn fill(&self, state: &State, should_stop: impl Fn() -> bool) {
        let complete = ((state.audit_head().sequence + 1) / BLOCK) as usize;
        let missing: Vec<usize> = {
            let mut blocks = self.blocks.write().unwrap_or_else(PoisonError::into_inner);
            let length = blocks.len().max(complete);
            blocks.resize(length, None);
            (0..complete).rev().filter(|block| blocks[*block].is_none()).collect()
        };
        for block in missing.into_iter().take_while(|_| !should_stop()) {
            let first = block as u64 * BLOCK;
            let records = state.audit().range(first..=first + BLOCK - 1).filter(|it| is_by_person(state, it));
            let mut keys: Vec<Key> =
                records.flat_map(|it| [key(subject(&it.object).as_ref()), key(it.at)]).collect();
            keys.sort_unstable();
            keys.dedup();
            self.blocks.write().unwrap_or_else(PoisonError::into_inner)[block] = Some(keys.into());
        }
    }

    /// Reads backwards. Call it off the threads that serve calls.
    pub(in crate::dashboard) fn search(
        &self,
        state: &State,
        search: &Search,
        is_wanted: impl Fn(&AuditRecord) -> bool,
    ) -> Found {
        let (first, end) = (first_at(state, search.from), first_at(state, search.until).min(search.before));
        let (mut found, mut read) = (Found::default(), 0);
        if first >= end {
            return found;
        }
        let mut oldest = (end, search.until);
        let mut blocks = (first / BLOCK..=(end - 1) / BLOCK).rev();
        while let Some(block) = self.next_among(&mut blocks, &search.among) {
            if read >= search.most_read {
                return Found { stopped: Some(oldest), ..found };
            }
            read += BLOCK;
            let sequences = (block * BLOCK).max(first)..=((block + 1) * BLOCK).min(end) - 1;
            for record in state.audit().range(sequences).rev() {
                let place = (record.sequence, record.at);
                if is_wanted(&record) {
                    if found.records.len() == search.most_found {
                        return Found { stopped: Some(oldest), ..found };
                    }
                    found.records.push(record);
                }
                oldest = place;
            }
        }
        found
    }

    fn next_among(&self, numbers: &mut impl Iterator<Item = u64>, among: &Among) -> Option<u64> {
        let blocks = self.blocks.read().unwrap_or_else(PoisonError::into_inner);
        numbers.find(|number| match (blocks.get(*number as usize).and_then(Option::as_deref), among) {
            (None, _) | (_, Among::All) => true,
            (Some([]), _) => false,
            (Some(_), Among::People) => true,
            (Some(keys), Among::Keys(wanted)) => wanted.iter().any(|key| keys.binary_search(key).is_ok()),
        })
    }
}

/// The sequence of the first record at or after `at`. The times of records never go back.
fn first_at(state: &State, at: Time) -> u64 {
    let (mut low, mut high) = (1, state.audit_head().sequence + 1);
    if at > state.now() {
        return high;
    }
    while low < high && at > state.founded() {
        let middle = low.midpoint(high);
        if state.audit().get(middle).is_some_and(|record| record.at < at) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}
