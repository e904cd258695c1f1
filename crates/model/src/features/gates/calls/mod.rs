//! The cluster's record of requests that passed through gates: a bounded summary for each run of a task, and the heads
//! of the segment chains in which the gates log every request.

mod commit;
mod summary;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::{
    commit::{CallSummary, CommitSegment},
    summary::{CallGroup, CallOutcome, CallTotals, with_databases},
};
use crate::{
    State, caps,
    features::leases::task_receipt::ReceiptRetention,
    name::{ConsumerName, GrantId, IdentityName},
    stored,
    table::Row,
    time::{Span, Time},
};

/// The public key that signs the segments of a chain.
pub type ChainKey = [u8; 32];

/// The identity, the task name and the start time of the run.
pub type RunKey = (IdentityName, String, Time);

/// The last committed segment of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedChain {
    pub number: u64,
    pub hash: [u8; 32],
    /// When the segment was sealed, by the gate's clock.
    pub sealed: Time,
    pub committed: Time,
}

impl Row for CommittedChain {
    type Key = (ConsumerName, ChainKey);
    const TAG: u8 = 165;
}

/// The calls of one run of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCalls {
    pub run: RunKind,
    /// When the last call began, or the last session ended.
    pub last: Time,
    pub totals: CallTotals,
    pub requests: Vec<CallGroup>,
    pub heads: Vec<RunChainHead>,
    /// The leases whose sessions have ended, with all their calls counted here.
    pub closed: BTreeSet<GrantId>,
    /// The database in which each of `requests` ran; read them with [`with_databases`]. A missing or empty entry means
    /// that the request was not SQL or came from an older gate. Table names in a request refer to that database.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub databases: Vec<String>,
}

impl Row for TaskCalls {
    type Key = RunKey;
    const TAG: u8 = 166;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunKind {
    /// A run of an undeclared task. It ends when the task name goes unused for [`caps::RUN_IDLE_TIMEOUT`].
    Named,
    Declared,
    /// One UTC day of calls made with a listener's fixed password.
    Daily,
}

/// The segments of one chain that contain calls of a run. The last segment's hash covers the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunChainHead {
    pub gate: ConsumerName,
    pub chain: ChainKey,
    pub first: u64,
    pub last: u64,
    pub hash: [u8; 32],
    /// With `until`, the time range by the gate's clock. It separates this run's calls from others in the same
    /// segments.
    pub from: Time,
    pub until: Time,
    pub calls: u64,
    /// Whether a session of the task was open when the last segment was sealed.
    pub is_open: bool,
}

/// The storage used by one identity's calls. Calls have their own budget, so that they never evict login records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallRetention(pub ReceiptRetention);

impl Row for CallRetention {
    type Key = IdentityName;
    const TAG: u8 = 167;
}

impl State {
    /// The rows and bytes that gates have committed for the current run of a task.
    #[must_use]
    pub fn committed_gate_usage(&self, identity: &IdentityName, task: &str, now: Time) -> (u64, u64) {
        let now = now.max(self.now());
        let run = match self.declared_run_start(identity, task, now) {
            Some(started) => self.task_calls().get(&(identity.clone(), task.to_owned(), started)),
            None => {
                let newest = self.task_calls().range(run_key_range(identity, task)).next_back();
                newest.filter(|(key, calls)| calls.includes_time(key.2, now)).map(|(_, calls)| calls)
            }
        };
        run.map_or((0, 0), |calls| (calls.totals.rows, calls.totals.bytes))
    }

    /// The callers admitted without a lease: identity, task and gate, with the first and last time of admission.
    pub fn gate_admissions(
        &self,
    ) -> impl Iterator<Item = (&(IdentityName, String, ConsumerName), Time, Time)> {
        self.gate_callers().iter().map(|(key, caller)| (key, caller.since, caller.last_admitted_at))
    }

    /// Calls of `identity` may have been pruned for runs that began up to the returned time.
    #[must_use]
    pub fn calls_pruned_until(&self, identity: &IdentityName) -> Option<Time> {
        self.call_retentions().get(identity)?.0.forgotten_until
    }

    fn put_calls(&mut self, key: RunKey, calls: TaskCalls) {
        let mut retention = self.call_retentions().get(&key.0).cloned().unwrap_or_default();
        let old_size = self.task_calls().get(&key).map_or(0, |old| encoded_size(&key, old));
        retention.0.bytes = retention.0.bytes.saturating_sub(old_size) + encoded_size(&key, &calls);
        self.features.gates.call_retentions.put(key.0.clone(), retention);
        self.features.gates.task_calls.put(key, calls);
    }

    /// Prunes calls until they fit in `max_bytes`. Each pass drops the longest-idle tenth of the runs of the identity
    /// that uses the most storage.
    pub(crate) fn prune_calls(&mut self, max_bytes: u64) {
        while self.call_retentions().values().map(|retention| retention.0.bytes).sum::<u64>() > max_bytes {
            let Some((identity, largest)) =
                self.call_retentions().iter().max_by_key(|(_, retention)| retention.0.bytes)
            else {
                return;
            };
            let (identity, mut retention) = (identity.clone(), largest.0.clone());
            let all = self.task_calls().range((identity.clone(), String::new(), Time(0))..);
            let identity_runs = all.take_while(|(key, _)| key.0 == identity);
            let mut runs: Vec<(Time, RunKey)> =
                identity_runs.map(|(key, calls)| (calls.last, key.clone())).collect();
            if runs.is_empty() {
                return;
            }
            runs.sort();
            runs.truncate(runs.len().div_ceil(10));
            for (_, key) in runs {
                let freed =
                    self.features.gates.task_calls.remove(&key).map_or(0, |calls| encoded_size(&key, &calls));
                retention.bytes = retention.bytes.saturating_sub(freed);
                retention.forgotten_until = retention.forgotten_until.max(Some(key.2));
            }
            if retention.bytes == 0 && !self.identities().contains(&identity) {
                self.features.gates.call_retentions.remove(&identity);
            } else {
                self.features.gates.call_retentions.put(identity, CallRetention(retention));
            }
        }
    }
}

impl TaskCalls {
    /// The end of a daily run that began at `started`.
    #[must_use]
    pub const fn end_of_day(started: Time) -> Time {
        started.plus(Span::days(1))
    }

    /// Whether activity at time `at` belongs to this run of an undeclared task.
    fn includes_time(&self, started: Time, at: Time) -> bool {
        self.run == RunKind::Named && started.since(at).max(at.since(self.last)) <= caps::RUN_IDLE_TIMEOUT
    }
}

fn run_key_range(identity: &IdentityName, task: &str) -> std::ops::RangeInclusive<RunKey> {
    (identity.clone(), task.to_owned(), Time(0))..=(identity.clone(), task.to_owned(), Time::MAX)
}

fn encoded_size(key: &RunKey, calls: &TaskCalls) -> u64 {
    (crate::table::encode(key).len() + stored::encode(calls, TaskCalls::SINCE).len()) as u64
}
