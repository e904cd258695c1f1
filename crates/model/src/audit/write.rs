//! Appends records to the audit log.

use super::{AuditHead, AuditRecord, describe_attachment};
use crate::{
    State,
    apply::{SYSTEM_ACTOR_NAME, truncate_str},
    caps,
};

impl State {
    /// Writes an audit record of an automatic change.
    pub(crate) fn audit_system_change(
        &mut self,
        before: [u8; 32],
        action: &str,
        object: String,
        detail: String,
    ) {
        self.append_audit_record(before, SYSTEM_ACTOR_NAME, action, object, detail, None);
    }

    pub(crate) fn append_audit_record(
        &mut self,
        before: [u8; 32],
        actor: &str,
        action: &str,
        object: String,
        detail: String,
        refusal_code: Option<&str>,
    ) {
        let record = self.next_audit_record(before, actor, action, object, detail, refusal_code);
        self.audit.append(record);
    }

    /// Writes an audit record that carries data out of the state, and returns its sequence number.
    pub(crate) fn audit_attachment(
        &mut self,
        action: &str,
        object: String,
        detail: &str,
        attachment: Vec<u8>,
    ) -> u64 {
        let detail = format!("{detail}; {}", describe_attachment(&attachment));
        let record =
            self.next_audit_record(self.content_digest(), SYSTEM_ACTOR_NAME, action, object, detail, None);
        self.audit.append(AuditRecord { attachment: attachment.into(), ..record });
        self.counters.audit.sequence
    }

    /// Advances the head of the audit log to a new record, which the caller must append.
    fn next_audit_record(
        &mut self,
        before: [u8; 32],
        actor: &str,
        action: &str,
        object: String,
        detail: String,
        refusal_code: Option<&str>,
    ) -> AuditRecord {
        let truncate = |mut text: String| {
            text.truncate(truncate_str(&text, caps::AUDIT_TEXT_BYTES).len());
            text
        };
        let head = self.counters.audit;
        let mut record = AuditRecord {
            sequence: head.sequence + 1,
            at: self.counters.now,
            actor: truncate(actor.to_owned()),
            action: truncate(action.to_owned()),
            object: truncate(object),
            detail: truncate(detail),
            refused: refusal_code.map(str::to_owned),
            before,
            after: self.content_digest(),
            previous: head.hash,
            hash: [0; 32],
            attachment: Vec::new().into(),
            #[cfg(test)]
            trial_field: 0,
        };
        record.hash = record.expected_hash();
        self.counters.audit = AuditHead { sequence: record.sequence, hash: record.hash };
        if record.sequence == 1 && self.audit.is_detached() {
            self.record_audit_origin(&record);
        }
        record
    }
}
