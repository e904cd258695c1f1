//! The receipt of a task: a signed account of who asked for it, what its logins might do and did, and their end.

mod account;
mod calls;
mod run;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::BTreeMap;

use api::{document::Date, v1};
use model::{State, time::Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::verify::{FILE_BYTES, ReceiptError, TrustedKeys, Verified, verify};
pub(crate) use self::{
    calls::calls_of,
    run::{Run, runs},
};
use super::task_calls::GateCalls;
use crate::keys::{KeyError, Keyring};

/// The same key signs checkpoints and lists; this tells a receipt from them.
const TYPE: &str = "revolve-receipt+jwt";

/// A receipt with its signature
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SignedTaskReceipt {
    /// A compact JWS (RFC 7515), signed with Ed25519
    pub jws: String,
    /// A copy of what is signed
    #[schemars(with = "TaskReceipt")]
    pub receipt: Value,
}

/// What is known of one run of a task
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskReceipt {
    pub task: String,
    pub identity: String,
    /// Tells runs of the same name apart
    pub started: Date,
    /// When the task ended; if it is not declared, its last login
    pub ended: Option<Date>,
    /// When this receipt was made
    pub made: Date,
    pub result: ReceiptResult,
    /// What has not ended, or was not seen to
    pub gaps: Vec<String>,
    /// False if leases or calls only name it
    pub declared: bool,
    /// Who declared it
    pub origin: Option<ReceiptOrigin>,
    pub on_behalf_of: Option<String>,
    pub steps: Vec<String>,
    pub parent: Option<String>,
    /// Each has a receipt of its own
    pub subtasks: Vec<String>,
    /// The subtasks at every depth, which `result` and `gaps` include; absent without subtasks, and before release 0.4
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subtask_results: Vec<ReceiptSubtask>,
    pub logins: Vec<ReceiptLogin>,
    /// What it has asked at gates; absent if it has used none
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<GateCalls>,
    /// Tasks and logins of the identity that began up to then may be forgotten
    pub forgotten_until: Option<Date>,
}

/// One run of a subtask, without its own subtasks
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptSubtask {
    pub task: String,
    pub identity: String,
    pub started: Date,
    pub result: ReceiptResult,
    /// How many logins were made for it
    pub logins: u64,
}

/// `open`: the task or a login has not ended; `unproven`: see `gaps`; `ended`: each login was refused at every known place
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum ReceiptResult {
    Open,
    Unproven,
    Ended,
}

/// Who asked, and why it was allowed
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptOrigin {
    pub by: String,
    pub proof: String,
    /// What the proof says of run, job and pod
    pub claims: BTreeMap<String, String>,
    /// Those that decided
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
    /// Its role at the target, unless the template names data
    pub role: Option<String>,
    /// Null if no login was made
    pub username: Option<String>,
    pub requester: String,
    pub origin: Option<ReceiptOrigin>,
    pub issued: Date,
    pub ended: Option<Date>,
    pub end_reason: Option<String>,
    pub granted: Vec<ReceiptRight>,
    /// How many more rights it had than are listed
    pub unlisted: u64,
    /// The only columns that it had of these tables
    pub columns: BTreeMap<String, Vec<String>>,
    /// The only rows that it had of these tables
    pub rows: BTreeMap<String, BTreeMap<String, String>>,
    pub usage: ReceiptUsage,
    /// When it was tried at `places`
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

/// What the target counted for a login
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptUsage {
    pub coverage: ReceiptCoverage,
    /// What counted
    pub source: Option<String>,
    /// What could not be seen
    pub gap: Option<String>,
    pub used: Vec<ReceiptCount>,
    /// What the login tried and might not do
    pub refused: Vec<ReceiptCount>,
}

/// Only with `whole` was a right that is not listed not used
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

/// What one place of a target did with a login after its end
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReceiptPlace {
    pub place: String,
    /// `refused`, `works`, `not reached` or `cannot be asked`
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
    /// The result in a sentence.
    #[must_use]
    pub fn verdict(&self) -> &'static str {
        let had_login = self.logins.iter().any(|it| it.username.is_some())
            || self.subtask_results.iter().any(|it| it.logins > 0);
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
    /// Takes a receipt from a node that is trusted. It does not check the signature.
    #[must_use]
    pub fn from_node(jws: String) -> Self {
        let receipt = jsonwebtoken::dangerous::insecure_decode_claims(&jws).unwrap_or(Value::Null);
        Self { jws, receipt }
    }

    pub fn read(&self) -> Result<TaskReceipt, ReceiptError> {
        TaskReceipt::deserialize(&self.receipt).map_err(|_| ReceiptError::UnknownContent)
    }
}

impl From<&v1::TaskReceipt> for SignedTaskReceipt {
    fn from(wire: &v1::TaskReceipt) -> Self {
        Self::from_node(wire.jws.clone())
    }
}

/// The receipt of `run` as a compact JWS.
pub(crate) fn sign(keys: &Keyring, state: &State, run: &Run<'_>, now: Time) -> Result<String, KeyError> {
    keys.sign(state, TYPE, &account::of(state, run, now))
}
