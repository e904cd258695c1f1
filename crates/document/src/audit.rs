//! Records of the audit log.

use model::{audit, command::split_actor};

use crate::{FromRow, Hex, Timestamp, field::document};
use api::v1;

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
        /// How many records at the start were not checked, because they were discarded or precede the period
        skipped: u64,
        /// The time of the last record that was discarded without being archived
        discarded_until: Timestamp = discarded_until_ms,
    }
}

impl FromRow<&audit::AuditRecord> for v1::AuditRecord {
    fn from_row(record: &audit::AuditRecord) -> Self {
        let (actor, token) = split_actor(&record.actor);
        Self {
            sequence: record.sequence,
            at_ms: record.at.0,
            actor: actor.to_owned(),
            token: token.unwrap_or_default().to_owned(),
            action: record.action.clone(),
            object: record.object.clone(),
            detail: record.detail.clone(),
            refused: record.refused.clone().unwrap_or_default(),
            before: record.before.to_vec(),
            after: record.after.to_vec(),
            previous: record.previous.to_vec(),
            hash: record.hash.to_vec(),
        }
    }
}
