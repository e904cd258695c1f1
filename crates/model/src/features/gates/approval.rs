//! A person's approval of one call at a gate. The gate requests it, a person decides, and the call may then pass once.

mod commands;
mod findings;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub use self::commands::{ApproveCall, DenyCall, RequestApproval, UseApproval};
use crate::{
    State,
    name::{ApprovalId, ConsumerName, IdentityName},
    table::Row,
    time::Time,
};

/// An approval stays in the table until it has expired and another approval is requested.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    pub id: ApprovalId,
    pub call: GatedCall,
    /// The gate that first requested the approval.
    pub gate: ConsumerName,
    pub stage: ApprovalStage,
    pub requested: Time,
    pub expires: Time,
    /// Empty while the approval is waiting.
    pub decided_by: String,
    /// The reason for a denial.
    pub reason: String,
}

impl Row for Approval {
    type Key = ApprovalId;
    const TAG: u8 = 170;
}

/// An approval applies only to a call that matches in all of these fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatedCall {
    pub identity: IdentityName,
    pub task: String,
    pub listener: String,
    /// The target of the login, or the listener's name if there is no login.
    pub target: String,
    /// The method and the tool, without arguments.
    #[serde(rename = "what")]
    pub operation: String,
    /// The full call as shown to approvers. It is erased when the approval is closed.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalStage {
    Waiting,
    Approved,
    Denied,
    /// Used, or ended by a lock or a restore.
    Closed,
}

impl ApprovalStage {
    crate::enum_names! {
        Waiting = "waiting",
        Approved = "approved",
        Denied = "denied",
        Closed = "closed",
    }
}

impl Approval {
    /// Whether the approval still applies to its call. A denial stays open, so that a repeated call notifies no one.
    #[must_use]
    pub fn is_open(&self, now: Time) -> bool {
        self.stage != ApprovalStage::Closed && now < self.expires
    }
}

impl GatedCall {
    /// The SHA-256 of the text. The audit log records this instead of the text, because arguments may be confidential.
    #[must_use]
    pub fn digest(&self) -> String {
        Sha256::digest(&self.text).iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl State {
    /// Returns the open approval for `call`. There is at most one.
    #[must_use]
    pub fn open_approval_for(&self, call: &GatedCall, now: Time) -> Option<&Approval> {
        self.approvals().values().rev().find(|approval| approval.is_open(now) && approval.call == *call)
    }

    /// Closes the approvals of `identity`, or all approvals if it is `None`.
    pub(crate) fn close_approvals(&mut self, identity: Option<&IdentityName>) {
        let is_selected = |approval: &&Approval| identity.is_none_or(|name| *name == approval.call.identity);
        let open = self.approvals().values().filter(|approval| approval.stage != ApprovalStage::Closed);
        for id in open.filter(is_selected).map(|approval| approval.id).collect::<Vec<_>>() {
            self.close_approval(id);
        }
    }

    fn close_approval(&mut self, id: ApprovalId) {
        self.features.gates.approvals.update(&id, |approval| {
            approval.stage = ApprovalStage::Closed;
            approval.call.text = String::new();
        });
    }
}
