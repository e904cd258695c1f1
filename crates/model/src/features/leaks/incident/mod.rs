//! Leak incidents: a secret was reported as leaked, and the cluster replaces it, revokes it or alerts its owner.

mod admin_secret;
mod commands;
mod gate_password;
mod lookup;
mod progress;
mod respond;
mod status;
mod subscribers;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::{
    admin_secret::AdminSecret,
    commands::{RecordIssuerRevocation, RecordLeakCheck, ReportLeak},
    progress::{LeakProgress, LeakState},
    status::{LeakedSecret, SecretStatus},
    subscribers::SubscriberIndex,
};
use crate::{
    features::leaks::fingerprint::{FingerprintMatch, LeakSubject},
    level::Level,
    name::{LeakId, RevocationId, RotationId},
    note::Note,
    resource::credential::LeakAction,
    table::Row,
    time::Time,
};

/// The incident of one leaked secret. It stores its own timeline, which outlives the rows that it refers to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leak {
    pub id: LeakId,
    pub found: FingerprintMatch,
    pub action: LeakAction,
    pub source: String,
    pub location: String,
    pub reason: String,
    pub reported_by: String,
    /// Oldest first, and at most one for each action.
    pub escalations: Vec<LeakEscalation>,
    pub revocation: Option<RevocationId>,
    /// The rotation that `replace-first` started or took over. No other is started if it is aborted.
    pub rotation: Option<RotationId>,
    /// The version that replaces the leaked one.
    pub replacement: Option<u32>,
    /// The event that announced the replacement.
    pub replacement_revision: Option<u64>,
    /// Why the revocation was refused. It is tried again when a report requests it.
    pub refusal: Option<Note>,
    pub leaked_at: Option<Time>,
    pub reported_at: Time,
    /// The deadline of `replace-first`.
    pub revoke_by: Option<Time>,
    /// Whether the timer for `revoke_by` has fired.
    pub is_past_deadline: bool,
    pub refused_at: Option<Time>,
    pub replaced_at: Option<Time>,
    /// When every required consumer was known to have switched. `None` if there are no such consumers.
    pub switched_at: Option<Time>,
    pub closed_at: Option<Time>,
}

/// A later report that chose a stronger action, or retried a refused revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeakEscalation {
    pub action: LeakAction,
    pub actor: String,
    pub reason: String,
    pub at: Time,
}

impl Row for Leak {
    type Key = LeakId;
    const TAG: u8 = 235;
    const SINCE: Level = Level::FOURTH;
    const IN_LEDGER: bool = true;
    const IN_AUDIT_DIGEST: bool = false;
}

impl Leak {
    pub(crate) fn pending_deadline(&self) -> Option<Time> {
        if self.is_past_deadline || self.closed_at.is_some() { None } else { self.revoke_by }
    }
}

impl fmt::Display for LeakSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(credential, number) => write!(f, "version/{credential}@{number}"),
            Self::Grant(id) => write!(f, "grant/{id}"),
            Self::Token { name, .. } => write!(f, "token/{name}"),
            Self::GatePassword(credential, _) => write!(f, "credential/{credential}/gate-password"),
            Self::Admin(secret) => secret.fmt(f),
        }
    }
}
