//! Records the relayed requests.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Guard, Mode, Pending, Relay, Run};
use crate::{
    Statement,
    record::{Call, Outcome},
};

/// If no policy applies, a connection records [`SINGLE_CALLS`] calls individually per window, and aggregates the rest.
pub const SUM_WINDOW: Duration = Duration::from_millis(100);
const SINGLE_CALLS: u8 = 10;
/// Maximum number of statements that are aggregated at the same time.
const SUMS: usize = 64;
const PROTOCOL: &str = "postgres";

/// The successful calls of a busy connection, aggregated by statement. One record per call would cost more than
/// relaying the call.
#[derive(Default)]
pub(super) struct CallSums {
    window_began: Option<Instant>,
    single_calls: u8,
    sums: Vec<CallSum>,
}

struct CallSum {
    statement: Arc<Statement>,
    count: u64,
    rows: u64,
    bytes: u64,
}

impl CallSums {
    /// Returns the call's start time, or `None` if it should be aggregated.
    fn begin_call(&mut self) -> Option<Instant> {
        if self.single_calls == SINGLE_CALLS {
            return None;
        }
        let now = Instant::now();
        if self.window_began.is_none_or(|began| now - began > SUM_WINDOW) {
            (self.window_began, self.single_calls) = (Some(now), 0);
        }
        self.single_calls += 1;
        Some(now)
    }

    /// Adds a call to its statement's aggregate. Returns false if there is no room for another statement.
    fn add(&mut self, statement: &Arc<Statement>, rows: u64, bytes: u64) -> bool {
        if let Some(sum) = self.sums.iter_mut().find(|sum| Arc::ptr_eq(&sum.statement, statement)) {
            (sum.count, sum.rows, sum.bytes) = (sum.count + 1, sum.rows + rows, sum.bytes + bytes);
        } else if self.sums.len() < SUMS {
            self.sums.push(CallSum { statement: Arc::clone(statement), count: 1, rows, bytes });
        } else {
            return false;
        }
        true
    }
}

impl<G: Guard> Relay<G> {
    /// Whether [`Self::record_sums`] has to be called within [`SUM_WINDOW`].
    pub fn is_summing(&self) -> bool {
        self.sums.single_calls == SINGLE_CALLS || !self.sums.sums.is_empty()
    }

    pub fn record_sums(&mut self) {
        let began = self.sums.window_began.take().unwrap_or_else(Instant::now);
        self.sums.single_calls = 0;
        for CallSum { statement, count, rows, bytes } in self.sums.sums.drain(..) {
            let sum = call(Arc::clone(&statement.text), Outcome::Summed(count));
            self.guard.record(Call { began, rows, bytes, ..sum });
        }
    }

    /// Records one entry for the requests forwarded with `judge: false`, and for bytes that belong to no request.
    pub fn record_count(&mut self, began: Instant) {
        let count = self.requests - std::mem::replace(&mut self.counted, self.requests);
        let count = if self.mode == Mode::Counted { count } else { 0 };
        let (rows, bytes) =
            (std::mem::take(&mut self.unrecorded_rows), std::mem::take(&mut self.unrecorded_bytes));
        if count > 0 || bytes > 0 {
            self.guard.record(Call { began, rows, bytes, ..call(Arc::default(), Outcome::Passed(count)) });
        }
    }

    /// Records the requests that were in flight when the connection ended.
    pub fn record_cut(&mut self, reason: &str) {
        self.record_sums();
        if self.mode == Mode::Counted && self.is_running() {
            self.guard.record(call(Arc::default(), Outcome::Cut(reason.to_owned())));
        }
        while let Some(pending) = self.pending.pop_front() {
            if let Pending::Execute(run) | Pending::Query(run) | Pending::Function(run) = pending {
                self.record(run, Outcome::Cut(reason.to_owned()));
            }
        }
    }

    /// Returns the start time of a call that is recorded individually.
    pub(super) fn begin_call(&mut self) -> Option<Instant> {
        match self.mode {
            Mode::Counted => None,
            Mode::Recorded if !self.keeps_literals => self.sums.begin_call(),
            Mode::Recorded | Mode::Judged => Some(Instant::now()),
        }
    }

    pub(super) fn record(&mut self, run: Run, outcome: Outcome) {
        let Run { statement: Some(statement), began, literals, rows, bytes, .. } = run else { return };
        if began.is_none() && outcome == Outcome::Done && self.sums.add(&statement, rows, bytes) {
            return;
        }
        self.guard.record(Call {
            began: began.unwrap_or_else(Instant::now),
            protocol: PROTOCOL,
            what: Arc::clone(&self.resolved(&statement).text),
            literals,
            outcome,
            rows,
            bytes,
            approved_by: None,
        });
    }
}

/// Builds the record of a request that ended immediately.
pub fn call(what: Arc<str>, outcome: Outcome) -> Call {
    let began = Instant::now();
    Call { began, protocol: PROTOCOL, what, literals: None, outcome, rows: 0, bytes: 0, approved_by: None }
}
