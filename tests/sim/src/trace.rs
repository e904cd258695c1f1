//! The event log of a run, in virtual time. Two runs of one seed must write the same bytes.

use std::{
    collections::VecDeque,
    fmt::Display,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use cluster::sim::time;
use sha2::{Digest as _, Sha256};

/// How many of the last lines are kept for a failure report, unless the whole trace is kept.
const TAIL_LINES: usize = 60;

/// A shared handle to the trace.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<TraceBuffer>>);

struct TraceBuffer {
    keep_all: bool,
    retained: VecDeque<String>,
    count: u64,
    hash: Sha256,
}

/// A finished trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRecord {
    /// The lines kept: all of them, or the last ones.
    pub lines: Vec<String>,
    /// The total number of lines written.
    pub count: u64,
    /// The SHA-256 of all lines written.
    pub hash: [u8; 32],
}

impl Trace {
    /// Keeps every line if `keep_all` is set, and the last ones otherwise.
    pub(crate) fn new(keep_all: bool) -> Self {
        let lines = TraceBuffer { keep_all, retained: VecDeque::new(), count: 0, hash: Sha256::new() };
        Self(Arc::new(Mutex::new(lines)))
    }

    pub(crate) fn line(&self, text: impl Display) {
        let at = time::elapsed();
        let line = format!("{:>4}.{:06} {text}", at.as_secs(), at.subsec_micros());
        let mut lines = self.lock();
        lines.hash.update(line.as_bytes());
        lines.hash.update(b"\n");
        lines.count += 1;
        if !lines.keep_all && lines.retained.len() >= TAIL_LINES {
            lines.retained.pop_front();
        }
        lines.retained.push_back(line);
    }

    pub(crate) fn record(&self) -> TraceRecord {
        let lines = self.lock();
        TraceRecord {
            lines: lines.retained.iter().cloned().collect(),
            count: lines.count,
            hash: lines.hash.clone().finalize().into(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, TraceBuffer> {
        lock(&self.0)
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
