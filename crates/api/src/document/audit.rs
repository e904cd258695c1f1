//! Records of the audit log.

use model::{audit, command::split_actor};

use super::{Hex, Timestamp, field::document};
use crate::v1;

document! {
    /// A record of the audit log
    struct AuditRecord shows v1::AuditRecord {
        sequence: u64,
        at: Timestamp = at_ms,
        actor: String,
        token: Option<String>,
        action: String,
        object: String,
        detail: String,
        /// The error code, if the action was refused
        refused: Option<String>,
        /// `before` and `after` are digests of the state
        before: Hex,
        after: Hex,
        previous: Hex,
        hash: Hex,
    }
}

document! {
    /// Whether the hash chain of the audit log is intact
    struct AuditChain shows v1::VerifyAuditResponse {
        intact: bool,
        records: u64,
        problem: Option<String>,
        head: Hex,
    }
}

impl From<&audit::AuditRecord> for v1::AuditRecord {
    fn from(row: &audit::AuditRecord) -> Self {
        let (actor, token) = split_actor(&row.actor);
        Self {
            sequence: row.sequence,
            at_ms: row.at.0,
            actor: actor.to_owned(),
            token: token.unwrap_or_default().to_owned(),
            action: row.action.clone(),
            object: row.object.clone(),
            detail: row.detail.clone(),
            refused: row.refused.clone().unwrap_or_default(),
            before: row.before.to_vec(),
            after: row.after.to_vec(),
            previous: row.previous.to_vec(),
            hash: row.hash.to_vec(),
        }
    }
}
