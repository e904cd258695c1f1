//! Task receipts: signed statements of who requested a task, what its logins were allowed to do, what they did, and
//! how they ended.

mod builder;
mod calls;
mod moved_records;
mod run;
#[cfg(test)]
mod tests;
pub mod verify;

use std::collections::BTreeMap;

use api::v1;
use document::Date;
use model::{State, time::Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub(crate) use self::{calls::summarize_calls, run::TaskRun};
pub use self::{
    moved_records::{ReceiptRecords, ReceiptSelection},
    run::find_runs,
    verify::{MAX_RECEIPT_FILE_BYTES, ReceiptError, TrustedKeys, VerifiedReceipt, verify_receipts},
};
use crate::{
    features::gates::task_calls::GateCalls,
    keys::{KeyError, Keyring},
};

/// The JWS `typ` header. The same key signs checkpoints and lists, so this distinguishes receipts from them.
const RECEIPT_JWS_TYPE: &str = "revolve-receipt+jwt";

/// A receipt with its signature
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SignedTaskReceipt {
    /// A compact JWS (RFC 7515), signed with Ed25519
    pub jws: String,
    /// A readable copy of the signed content
    #[schemars(with = "TaskReceipt")]
    pub receipt: Value,
}

/// The record of one run of a task
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskReceipt {
    pub task: String,
    pub identity: String,
    /// The start time, which distinguishes runs with the same name
    pub started: Date,
    /// When the task ended or, for an undeclared task, when its last login ended
    pub ended: Option<Date>,
    /// When this receipt was created
    pub made: Date,
    pub result: ReceiptResult,
    /// Everything that has not ended, or whose end was not observed
    pub gaps: Vec<String>,
    /// False if the task was never declared and is only named by leases or calls
    pub declared: bool,
    /// Who declared the task
    pub origin: Option<ReceiptOrigin>,
    pub on_behalf_of: Option<String>,
    pub steps: Vec<String>,
    pub parent: Option<String>,
    /// The direct subtasks, each of which has its own receipt
    pub subtasks: Vec<String>,
    /// The subtasks at every depth, which `result` and `gaps` include. Absent if there are none, and in receipts from
    /// releases before 0.4
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subtask_results: Vec<ReceiptSubtask>,
    pub logins: Vec<ReceiptLogin>,
    /// The calls that the task made through gates; absent if it used no gate
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<GateCalls>,
    /// Records of the identity's tasks and logins that started up to this time may have been pruned
    pub forgotten_until: Option<Date>,
}

/// One run of a subtask, without its own subtasks
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptSubtask {
    pub task: String,
    pub identity: String,
    pub started: Date,
    pub result: ReceiptResult,
    /// The number of logins created for the subtask
    pub logins: u64,
}

/// `open`: the task or one of its logins has not ended; `unproven`: the task has ended, but there are `gaps`;
/// `ended`: every login was refused at every known place
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum ReceiptResult {
    Open,
    Unproven,
    Ended,
}

/// Who made the request, and why it was allowed
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptOrigin {
    pub by: String,
    pub proof: String,
    /// The proof's claims about the run, job and pod
    pub claims: BTreeMap<String, String>,
    /// The policies that allowed the request
    pub policies: Vec<String>,
}

/// The login of one lease
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ReceiptLogin {
    pub lease: String,
    pub step: Option<String>,
    pub target: String,
    pub template: String,
    /// The login's role at the target; null if the template grants access to specific data instead
    pub role: Option<String>,
    /// Null if no login was created
    pub username: Option<String>,
    pub requester: String,
    pub origin: Option<ReceiptOrigin>,
    pub issued: Date,
    pub ended: Option<Date>,
    pub end_reason: Option<String>,
    pub granted: Vec<ReceiptRight>,
    /// The number of further rights that are not listed in `granted`
    pub unlisted: u64,
    /// For each of these tables, the only columns that the login could access
    pub columns: BTreeMap<String, Vec<String>>,
    /// For each of these tables, the only rows that the login could access
    pub rows: BTreeMap<String, BTreeMap<String, String>>,
    pub usage: ReceiptUsage,
    /// When the login was probed at `places`
    pub tried: Option<Date>,
    pub places: Vec<ReceiptPlace>,
    pub notes: Vec<String>,
}

/// One action on one object
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptRight {
    /// `read`, `write` or `use`
    pub action: String,
    pub object: String,
}

/// The usage that the target recorded for a login
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptUsage {
    pub coverage: ReceiptCoverage,
    /// The source of the counts
    pub source: Option<String>,
    /// Any usage that could not be observed
    pub gap: Option<String>,
    pub used: Vec<ReceiptCount>,
    /// Actions that the login attempted but was not allowed to perform
    pub refused: Vec<ReceiptCount>,
}

/// How completely usage was measured. Only `whole` guarantees that an unlisted right was not used
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum ReceiptCoverage {
    Unmeasured,
    Partial,
    Whole,
}

/// How often a right was used
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptCount {
    pub right: ReceiptRight,
    pub count: u64,
}

/// The result of probing a login at one place of a target after the login ended
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptPlace {
    pub place: String,
    /// `refused`, `not proven`, `works`, `not reached` or `cannot be asked`
    pub found: String,
    pub note: Option<String>,
}

impl ReceiptResult {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Unproven => "unproven",
            Self::Ended => "ended",
        }
    }
}

impl TaskReceipt {
    /// Describes the result in a sentence.
    #[must_use]
    pub fn verdict(&self) -> &'static str {
        let had_login = self.logins.iter().any(|login| login.username.is_some())
            || self.subtask_results.iter().any(|subtask| subtask.logins > 0);
        match self.result {
            ReceiptResult::Open => "it has not ended",
            ReceiptResult::Unproven => "it has ended, but that is not proven everywhere",
            ReceiptResult::Ended if !self.subtasks.is_empty() && self.subtask_results.is_empty() => {
                "it has ended, but this receipt does not cover the logins of its subtasks"
            }
            ReceiptResult::Ended if !had_login => "it has ended, and had no login",
            ReceiptResult::Ended => "its logins have ended, and are refused at every known place",
        }
    }
}

impl SignedTaskReceipt {
    /// Decodes a receipt that came from a trusted node. The signature is not verified.
    #[must_use]
    pub fn from_node(jws: String) -> Self {
        let receipt = jsonwebtoken::dangerous::insecure_decode_claims(&jws).unwrap_or(Value::Null);
        Self { jws, receipt }
    }

    pub fn parse_content(&self) -> Result<TaskReceipt, ReceiptError> {
        TaskReceipt::deserialize(&self.receipt).map_err(|_| ReceiptError::UnknownContent)
    }
}

impl From<&v1::TaskReceipt> for SignedTaskReceipt {
    fn from(wire: &v1::TaskReceipt) -> Self {
        Self::from_node(wire.jws.clone())
    }
}

/// Builds the receipt of `run` and signs it as a compact JWS.
pub fn sign_receipt(keys: &Keyring, state: &State, run: &TaskRun<'_>, now: Time) -> Result<String, KeyError> {
    keys.sign(state, RECEIPT_JWS_TYPE, &builder::build_receipt(state, run, now))
}
