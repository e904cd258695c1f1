//! Documents and conversions of approvals.

use model::{State, features::gates::approval};

use crate::{Timestamp, field::document, names::names};
use api::v1;

document! {
    /// One call at a gate that needs a person's approval
    struct Approval shows v1::Approval {
        id: String,
        #[schemars(extend("enum" = names!(approval::ApprovalStage)))]
        state: String,
        identity: String,
        task: String,
        /// The person on whose behalf the task runs
        on_behalf_of: Option<String>,
        gate: String,
        listener: String,
        target: String,
        /// The method and the tool
        what: String,
        /// The full call, in printable ASCII
        call: String,
        /// SHA-256 of `call`, as in the audit log
        digest: String,
        requested: Timestamp = requested_ms,
        expires: Timestamp = expires_ms,
        decided_by: Option<String>,
        /// The reason for a denial
        reason: Option<String>,
    }
}

#[must_use]
pub fn to_wire(state: &State, approval: &approval::Approval) -> v1::Approval {
    let call = &approval.call;
    let task = call.task.parse().ok().and_then(|name| state.tasks().get(&name));
    let task = task.filter(|task| task.identity == call.identity);
    v1::Approval {
        id: approval.id.to_string(),
        state: approval.stage.as_str().to_owned(),
        identity: call.identity.to_string(),
        task: call.task.clone(),
        on_behalf_of: task.map(|task| task.on_behalf_of.clone()).unwrap_or_default(),
        gate: approval.gate.to_string(),
        listener: call.listener.clone(),
        target: call.target.clone(),
        what: call.operation.clone(),
        call: call.text.clone(),
        digest: call.digest(),
        requested_ms: approval.requested.0,
        expires_ms: approval.expires.0,
        decided_by: approval.decided_by.clone(),
        reason: approval.reason.clone(),
    }
}
