//! The calls that a task made through gates, as shown by `revolve task calls` and in task receipts.

use api::v1;
use document::Date;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The calls that one run of a task made through gates
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TaskCalls {
    pub task: String,
    pub identity: String,
    /// The start time, which distinguishes runs with the same name
    pub started: Date,
    /// The reasons why calls may be missing
    pub gaps: Vec<String>,
    pub calls: GateCalls,
}

/// The calls that gates have committed
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GateCalls {
    pub totals: CallTotals,
    /// The distinct requests, up to a size limit
    pub requests: Vec<CallGroup>,
    /// The number of calls that are counted in `totals` but not listed in `requests`
    pub unlisted: u64,
    /// Where to find each individual call in the gates' records
    pub heads: Vec<RecordsHead>,
}

/// The number of calls by outcome
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CallTotals {
    pub done: u64,
    /// The upstream returned an error
    pub failed: u64,
    pub refused: u64,
    /// Interrupted while in progress
    pub cut: u64,
    /// Forwarded without a policy check
    pub passed: u64,
    /// How many of all these calls a person approved
    pub approved: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// Calls with the same request and the same outcome
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallGroup {
    pub listener: String,
    pub protocol: String,
    /// The database in which the SQL statement ran
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The request, with literals removed
    pub what: String,
    /// `done`, `failed`, `refused`, `cut` or `passed`
    pub outcome: String,
    /// The rule that decided, or the upstream's error code
    pub reason: Option<String>,
    pub approved_by: Option<String>,
    pub count: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// The segments of one record chain that contain calls of a task
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordsHead {
    pub gate: String,
    /// The Ed25519 public key that signs the segments, in hex
    pub chain: String,
    pub first: u64,
    pub last: u64,
    /// The SHA-256 hash of the last segment, which also covers the earlier ones
    pub hash: String,
    /// When the first call started, by the gate's clock
    pub from: Date,
    /// When the last call started
    pub until: Date,
    pub calls: u64,
}

impl CallTotals {
    #[must_use]
    pub fn calls(&self) -> u64 {
        [self.done, self.failed, self.refused, self.cut, self.passed].into_iter().fold(0, u64::saturating_add)
    }
}

impl From<v1::GetTaskCallsResponse> for TaskCalls {
    fn from(wire: v1::GetTaskCallsResponse) -> Self {
        let v1::CallTotals { done, failed, refused, cut, passed, approved, rows, bytes } =
            wire.totals.unwrap_or_default();
        let totals = CallTotals { done, failed, refused, cut, passed, approved, rows, bytes };
        let calls = GateCalls {
            unlisted: wire
                .requests
                .iter()
                .fold(totals.calls(), |rest, group| rest.saturating_sub(group.count)),
            totals,
            requests: wire.requests.into_iter().map(CallGroup::from).collect(),
            heads: wire.heads.into_iter().map(RecordsHead::from).collect(),
        };
        Self {
            task: wire.task,
            identity: wire.identity,
            started: Date(wire.started_ms),
            gaps: wire.gaps,
            calls,
        }
    }
}

impl From<v1::CallGroup> for CallGroup {
    fn from(wire: v1::CallGroup) -> Self {
        let v1::CallGroup {
            listener,
            protocol,
            what,
            outcome,
            reason,
            approved_by,
            count,
            rows,
            bytes,
            database,
        } = wire;
        let [reason, approved_by, database] =
            [reason, approved_by, database].map(|text| (!text.is_empty()).then_some(text));
        Self { listener, protocol, database, what, outcome, reason, approved_by, count, rows, bytes }
    }
}

impl From<v1::RecordsHead> for RecordsHead {
    fn from(wire: v1::RecordsHead) -> Self {
        let v1::RecordsHead { gate, chain, first, last, hash, from_ms, until_ms, calls } = wire;
        Self { gate, chain, first, last, hash, from: Date(from_ms), until: Date(until_ms), calls }
    }
}
