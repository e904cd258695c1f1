//! The calls that wait for the writer.

use std::{
    collections::HashMap,
    mem,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use gate_policy::Caller;

use crate::{Call, Outcome, lock};

/// At this size, new requests are refused.
const FULL_BYTES: usize = 32 << 20;
/// At this size, requests that were already in flight are only counted.
const MOST_BYTES: usize = 2 * FULL_BYTES;
const COUNTED: &str = "(only counted: the disk did not keep up)";

#[derive(Default)]
pub(super) struct Queue {
    batch: Mutex<Batch>,
    is_full: AtomicBool,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) calls: Vec<Finished>,
    pub(super) ended: Vec<Arc<Caller>>,
    bytes: usize,
    /// The index in `calls` of each aggregate entry for overflowing calls, by caller and outcome.
    sums: HashMap<(usize, mem::Discriminant<Outcome>), usize>,
}

pub(super) struct Finished {
    pub(super) caller: Arc<Caller>,
    pub(super) database: Option<Arc<str>>,
    pub(super) call: Call,
    pub(super) at: Instant,
    pub(super) count: u64,
}

impl Queue {
    pub(super) fn push(&self, caller: &Arc<Caller>, database: Option<Arc<str>>, call: Call) {
        let (count, reason) = match &call.outcome {
            Outcome::Done => (1, 0),
            Outcome::Failed(reason) | Outcome::Refused(reason) | Outcome::Cut(reason) => (1, reason.len()),
            Outcome::Passed(count) | Outcome::Summed(count) => (*count, 0),
        };
        let bytes =
            size_of::<Finished>() + call.what.len() + call.literals.as_ref().map_or(0, String::len) + reason;
        let finished = Finished { caller: Arc::clone(caller), database, call, at: Instant::now(), count };
        let mut batch = lock(&self.batch);
        if batch.bytes >= MOST_BYTES {
            return batch.count(finished);
        }
        batch.calls.push(finished);
        self.grow(&mut batch, bytes);
    }

    pub(super) fn push_end(&self, caller: &Arc<Caller>) {
        let mut batch = lock(&self.batch);
        // If the end is dropped, the task receipt reports that calls may be outstanding.
        if batch.bytes < MOST_BYTES {
            batch.ended.push(Arc::clone(caller));
            self.grow(&mut batch, size_of::<Caller>());
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub(super) fn take(&self) -> Batch {
        let mut batch = lock(&self.batch);
        self.is_full.store(false, Ordering::Relaxed);
        // The next batch is likely to be as large, and should not grow while requests wait for the lock.
        let calls = Vec::with_capacity(batch.calls.len());
        mem::replace(&mut *batch, Batch { calls, ..Batch::default() })
    }

    fn grow(&self, batch: &mut Batch, bytes: usize) {
        batch.bytes += bytes;
        if batch.bytes >= FULL_BYTES {
            self.is_full.store(true, Ordering::Relaxed);
        }
    }
}

impl Batch {
    fn count(&mut self, mut more: Finished) {
        let key = (Arc::as_ptr(&more.caller).addr(), mem::discriminant(&more.call.outcome));
        let index = *self.sums.entry(key).or_insert(self.calls.len());
        if let Some(sum) = self.calls.get_mut(index) {
            sum.count = sum.count.saturating_add(more.count);
            sum.call.rows = sum.call.rows.saturating_add(more.call.rows);
            sum.call.bytes = sum.call.bytes.saturating_add(more.call.bytes);
            return;
        }
        if let Outcome::Failed(reason) | Outcome::Refused(reason) | Outcome::Cut(reason) =
            &mut more.call.outcome
        {
            reason.clear();
        }
        more.database = None;
        more.call = Call { what: COUNTED.into(), literals: None, approved_by: None, ..more.call };
        self.calls.push(more);
    }
}
