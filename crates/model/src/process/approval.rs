//! A person's approval of one call at a gate. The gate asks, a person decides, and the same call then passes once.

mod commands;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub use self::commands::{ApproveCall, DenyCall, RequestApproval, UseApproval};
use crate::{
    State,
    name::{ApprovalId, ConsumerName, IdentityName},
    table::Row,
    time::Time,
};

/// Kept until it has expired and another is asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    pub id: ApprovalId,
    pub call: GatedCall,
    /// The gate that asked first.
    pub gate: ConsumerName,
    pub stage: ApprovalStage,
    pub requested: Time,
    pub expires: Time,
    /// Empty while it waits.
    pub decided_by: String,
    /// Of a denial.
    pub reason: String,
}

impl Row for Approval {
    type Key = ApprovalId;
    const TAG: u8 = 170;
}

/// An approval holds only for a call that is equal in all of this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatedCall {
    pub identity: IdentityName,
    pub task: String,
    pub listener: String,
    /// That of the login; without one, the name of the listener.
    pub target: String,
    /// The method and the tool, without arguments.
    pub what: String,
    /// The whole call as people are shown it. It is erased when the approval is closed.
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
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Approved => "approved",
            Self::Denied => "denied",
            Self::Closed => "closed",
        }
    }
}

impl Approval {
    /// Whether it decides what becomes of its call. A denial does, so that asking again wakes nobody.
    #[must_use]
    pub fn is_open(&self, now: Time) -> bool {
        self.stage != ApprovalStage::Closed && now < self.expires
    }
}

impl GatedCall {
    /// SHA-256 of the text. The audit log has this in its place, because arguments may be confidential.
    #[must_use]
    pub fn digest(&self) -> String {
        Sha256::digest(&self.text).iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

impl State {
    /// There is at most one that is open.
    #[must_use]
    pub fn approval_of(&self, call: &GatedCall, now: Time) -> Option<&Approval> {
        self.approvals.values().rev().find(|row| row.is_open(now) && row.call == *call)
    }

    /// Closes those of one identity, or all.
    pub(crate) fn close_approvals(&mut self, identity: Option<&IdentityName>) {
        let is_meant = |row: &&Approval| identity.is_none_or(|name| *name == row.call.identity);
        let open = self.approvals.values().filter(|row| row.stage != ApprovalStage::Closed);
        for id in open.filter(is_meant).map(|row| row.id).collect::<Vec<_>>() {
            self.close_approval(id);
        }
    }

    fn close_approval(&mut self, id: ApprovalId) {
        self.approvals.update(&id, |row| {
            row.stage = ApprovalStage::Closed;
            row.call.text = String::new();
        });
    }
}
