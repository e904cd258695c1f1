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

use crate::{GateCall, RequestOutcome, lock};

/// At this size, new requests are refused.
const FULL_BYTES: usize = 32 << 20;
/// At this size, requests that were already in flight are only counted.
const MAX_QUEUE_BYTES: usize = 2 * FULL_BYTES;
const OVERFLOW_TEXT: &str = "(only counted: the disk did not keep up)";

#[derive(Default)]
pub(super) struct CallQueue {
    batch: Mutex<QueuedBatch>,
    is_full: AtomicBool,
}

#[derive(Default)]
pub(super) struct QueuedBatch {
    pub(super) calls: Vec<FinishedCall>,
    pub(super) ended: Vec<Arc<Caller>>,
    bytes: usize,
    /// The index in `calls` of each aggregate entry for overflowing calls, by caller and outcome.
    overflow_indexes: HashMap<(usize, mem::Discriminant<RequestOutcome>), usize>,
}

pub(super) struct FinishedCall {
    pub(super) caller: Arc<Caller>,
    pub(super) database: Option<Arc<str>>,
    pub(super) call: GateCall,
    pub(super) finished_at: Instant,
    pub(super) count: u64,
}

impl CallQueue {
    pub(super) fn push(&self, caller: &Arc<Caller>, database: Option<Arc<str>>, call: GateCall) {
        let (count, reason_bytes) = match &call.outcome {
            RequestOutcome::Done => (1, 0),
            RequestOutcome::Failed(reason)
            | RequestOutcome::Refused(reason)
            | RequestOutcome::Aborted(reason) => (1, reason.len()),
            RequestOutcome::Unchecked(count) | RequestOutcome::Aggregated(count) => (*count, 0),
        };
        let bytes = size_of::<FinishedCall>()
            + call.text.len()
            + call.literals.as_ref().map_or(0, String::len)
            + reason_bytes;
        let finished =
            FinishedCall { caller: Arc::clone(caller), database, call, finished_at: Instant::now(), count };
        let mut batch = lock(&self.batch);
        if batch.bytes >= MAX_QUEUE_BYTES {
            return batch.aggregate_overflow(finished);
        }
        batch.calls.push(finished);
        self.add_bytes(&mut batch, bytes);
    }

    pub(super) fn push_end(&self, caller: &Arc<Caller>) {
        let mut batch = lock(&self.batch);
        // If the end is dropped, the task receipt reports that calls may be outstanding.
        if batch.bytes < MAX_QUEUE_BYTES {
            batch.ended.push(Arc::clone(caller));
            self.add_bytes(&mut batch, size_of::<Caller>());
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub(super) fn take_batch(&self) -> QueuedBatch {
        let mut batch = lock(&self.batch);
        self.is_full.store(false, Ordering::Relaxed);
        // The next batch is likely to be as large, and should not grow while requests wait for the lock.
        let calls = Vec::with_capacity(batch.calls.len());
        mem::replace(&mut *batch, QueuedBatch { calls, ..QueuedBatch::default() })
    }

    fn add_bytes(&self, batch: &mut QueuedBatch, bytes: usize) {
        batch.bytes += bytes;
        if batch.bytes >= FULL_BYTES {
            self.is_full.store(true, Ordering::Relaxed);
        }
    }
}

impl QueuedBatch {
    fn aggregate_overflow(&mut self, mut finished: FinishedCall) {
        let key = (Arc::as_ptr(&finished.caller).addr(), mem::discriminant(&finished.call.outcome));
        let index = *self.overflow_indexes.entry(key).or_insert(self.calls.len());
        if let Some(aggregate) = self.calls.get_mut(index) {
            aggregate.count = aggregate.count.saturating_add(finished.count);
            aggregate.call.rows = aggregate.call.rows.saturating_add(finished.call.rows);
            aggregate.call.bytes = aggregate.call.bytes.saturating_add(finished.call.bytes);
            return;
        }
        if let RequestOutcome::Failed(reason)
        | RequestOutcome::Refused(reason)
        | RequestOutcome::Aborted(reason) = &mut finished.call.outcome
        {
            reason.clear();
        }
        finished.database = None;
        finished.call =
            GateCall { text: OVERFLOW_TEXT.into(), literals: None, approved_by: None, ..finished.call };
        self.calls.push(finished);
    }
}
