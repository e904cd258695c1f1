//! What a task has asked at gates, as `revolve task calls` and receipts show it.

use api::{document::Date, v1};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What one run of a task has asked at gates
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TaskCalls {
    pub task: String,
    pub identity: String,
    /// Tells runs of the same name apart
    pub started: Date,
    /// Why calls may be missing
    pub gaps: Vec<String>,
    pub calls: GateCalls,
}

/// The calls that gates have committed
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GateCalls {
    pub totals: CallTotals,
    /// The distinct requests, as far as there is room
    pub requests: Vec<CallGroup>,
    /// How many calls are only counted in `totals`
    pub unlisted: u64,
    /// Where the gates keep every single call
    pub heads: Vec<RecordsHead>,
}

/// All calls, by their outcomes
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CallTotals {
    pub done: u64,
    /// The upstream answered with an error
    pub failed: u64,
    pub refused: u64,
    /// Stopped while under way
    pub cut: u64,
    /// Passed on without being judged
    pub passed: u64,
    /// How many of all these a person had approved
    pub approved: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// Calls that asked the same and ended alike
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallGroup {
    pub listener: String,
    pub protocol: String,
    /// Where its SQL ran
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// Without literals
    pub what: String,
    /// `done`, `failed`, `refused`, `cut` or `passed`
    pub outcome: String,
    /// The rule, or the upstream's code
    pub reason: Option<String>,
    pub approved_by: Option<String>,
    pub count: u64,
    pub rows: u64,
    pub bytes: u64,
}

/// The segments of one chain of records that hold calls of a task
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecordsHead {
    pub gate: String,
    /// The Ed25519 key that signs them, in hex
    pub chain: String,
    pub first: u64,
    pub last: u64,
    /// SHA-256 of the last, which covers those before it
    pub hash: String,
    /// When the first call began, by the gate's clock
    pub from: Date,
    /// When the last began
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
            unlisted: wire.requests.iter().fold(totals.calls(), |rest, it| rest.saturating_sub(it.count)),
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
