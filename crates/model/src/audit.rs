//! The audit log: one record for each command and each refusal, chained to the previous record by its hash.

mod chain;
mod log;
mod write;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use sha2::{Digest as _, Sha256};

pub use self::log::{AUDIT_GROUPS_TAG, AuditLog, pack_audit_groups};
use crate::{
    level::Level,
    stored,
    table::{self, Row, RowRecord},
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The sequence number, counted from 1 without gaps.
    pub sequence: u64,
    pub at: Time,
    /// A principal, a node or the system.
    pub actor: String,
    /// The requested action, such as `revocation.create`.
    pub action: String,
    /// The object of the action, such as `credential/orders-db`.
    pub object: String,
    /// A human-readable description of the reason and the effect.
    pub detail: String,
    /// The code of the refusal, if it was refused.
    pub refused: Option<String>,
    /// The state digest before.
    pub before: [u8; 32],
    /// The state digest after.
    pub after: [u8; 32],
    /// The hash of the record before this one; zeros for the first.
    pub previous: [u8; 32],
    /// The hash of all of the above.
    pub hash: [u8; 32],
    /// Data that has left the state. `detail` ends with its hash, so the chain can be verified without it.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub attachment: ByteBuf,
    /// Lets the tests show that a record can gain a field.
    #[cfg(test)]
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub trial_field: u8,
}

impl Row for AuditRecord {
    type Key = u64;
    const TAG: u8 = 14;
}

impl AuditRecord {
    /// The record's stored form.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        stored::encode(self, Self::SINCE)
    }

    /// Decodes the result of [`Self::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        stored::decode(bytes, Self::SINCE)
    }

    /// The record as a row of a backup.
    #[must_use]
    pub fn to_row(&self) -> RowRecord {
        RowRecord { table: Self::TAG, key: table::encode(&self.sequence), value: Some(self.to_bytes()) }
    }

    /// Whether the content, including any attachment, matches the hash.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.expected_hash() == self.hash
            && (self.attachment.is_empty() || self.detail.ends_with(&describe_attachment(&self.attachment)))
    }

    /// Computes the record's hash: SHA-256 over its fields, with each string prefixed by its length. A record
    /// with a field of feature level 4 or later is hashed in its tagged encoding, which covers every field. The attachment
    /// is always left out, because `detail` holds its hash.
    #[must_use]
    pub fn expected_hash(&self) -> [u8; 32] {
        if !self.attachment.is_empty() {
            return Self { attachment: ByteBuf::new(), ..self.clone() }.expected_hash();
        }
        if stored::required_level(self) >= Level::FOURTH {
            let encoded = stored::encode(&Self { hash: [0; 32], ..self.clone() }, Self::SINCE);
            return Sha256::new().chain_update(b"revolve audit 2").chain_update(encoded).finalize().into();
        }
        let fields = AuditFields {
            sequence: self.sequence,
            at: self.at,
            actor: &self.actor,
            action: &self.action,
            object: &self.object,
            detail: &self.detail,
            refused: self.refused.as_deref(),
        };
        fields.hash([&self.before, &self.after, &self.previous])
    }
}

/// The end of the `detail` of a record with this attachment.
pub(crate) fn describe_attachment(attachment: &[u8]) -> String {
    format!("sha256 {}", table::StateDigest::from_bytes(Sha256::digest(attachment).into()))
}

/// The leading fields of an encoded record: everything except the hashes.
#[derive(Deserialize)]
struct AuditFields<'a> {
    sequence: u64,
    at: Time,
    actor: &'a str,
    action: &'a str,
    object: &'a str,
    detail: &'a str,
    refused: Option<&'a str>,
}

impl<'a> AuditFields<'a> {
    fn decode(encoded: &'a [u8]) -> Option<Self> {
        let (fields, rest) = postcard::take_from_bytes(encoded).ok()?;
        rest.is_empty().then_some(fields)
    }

    fn hash(&self, hashes: [&[u8; 32]; 3]) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(b"revolve audit 1");
        hash.update(self.sequence.to_be_bytes());
        hash.update(self.at.0.to_be_bytes());
        for text in [self.actor, self.action, self.object, self.detail, self.refused.unwrap_or_default()] {
            hash.update((text.len() as u64).to_be_bytes());
            hash.update(text);
        }
        for other in hashes {
            hash.update(other);
        }
        hash.finalize().into()
    }
}

/// Computes a record's hash from `text`, its postcard encoding without the four trailing hashes. `hashes` are the state
/// before, the state after and the previous record's hash. Returns `None` if `text` is malformed.
#[must_use]
pub fn hash_of_encoded(text: &[u8], hashes: [&[u8; 32]; 3]) -> Option<[u8; 32]> {
    AuditFields::decode(text).map(|text| text.hash(hashes))
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditChainError {
    #[error("record {expected} is missing or out of order: found record {found} in its place")]
    Gap { expected: u64, found: u64 },
    #[error("record {sequence} was changed: its content does not match its hash")]
    Changed { sequence: u64 },
    #[error("record {sequence} does not follow record {}: the hash of the one before differs", sequence - 1)]
    Unlinked { sequence: u64 },
    #[error("the log ends at record {found}, but the head is record {head}")]
    Truncated { found: u64, head: u64 },
    #[error("record {sequence} is not the one that the head of the log names")]
    WrongHead { sequence: u64 },
}

/// The last record of the chain, stored separately from the records.
pub type AuditHead = crate::history::ChainHead;

/// Checks a chain record by record. The default value expects the first record.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuditVerifier {
    last: AuditHead,
}

impl AuditVerifier {
    /// Expects the record with sequence number `first`, and takes the hash of the one before it on trust.
    #[must_use]
    pub const fn starting_at(first: u64, previous: [u8; 32]) -> Self {
        Self {
            last: AuditHead {
                sequence: first.saturating_sub(1),
                hash: if first > 1 { previous } else { [0; 32] },
            },
        }
    }

    /// Checks that `record` is intact and follows the previous one.
    pub fn push(&mut self, record: &AuditRecord) -> Result<(), AuditChainError> {
        let (sequence, expected) = (record.sequence, self.last.sequence + 1);
        if sequence != expected {
            return Err(AuditChainError::Gap { expected, found: sequence });
        }
        if !record.is_intact() {
            return Err(AuditChainError::Changed { sequence });
        }
        if record.previous != self.last.hash {
            return Err(AuditChainError::Unlinked { sequence });
        }
        self.last = AuditHead { sequence, hash: record.hash };
        Ok(())
    }

    /// Checks that the last record was `head`, and returns its sequence number.
    pub fn finish(self, head: AuditHead) -> Result<u64, AuditChainError> {
        if self.last.sequence != head.sequence {
            return Err(AuditChainError::Truncated { found: self.last.sequence, head: head.sequence });
        }
        if self.last.hash != head.hash {
            return Err(AuditChainError::WrongHead { sequence: head.sequence });
        }
        Ok(head.sequence)
    }
}

/// Checks the chain from the first record to `head`, and returns the first fault.
#[cfg(test)]
pub(crate) fn verify_audit_chain(
    records: impl IntoIterator<Item = impl std::borrow::Borrow<AuditRecord>>,
    head: AuditHead,
) -> Result<u64, AuditChainError> {
    let mut verifier = AuditVerifier::default();
    records.into_iter().try_for_each(|record| verifier.push(record.borrow()))?;
    verifier.finish(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a chain of `length` records, of which every ninth is a refusal.
    pub(super) fn chain(length: u64) -> (Vec<AuditRecord>, AuditHead) {
        let mut head = AuditHead::default();
        let records = (1..=length)
            .map(|sequence| {
                let mut record = AuditRecord {
                    sequence,
                    at: Time(sequence * 1_000),
                    actor: "alice".into(),
                    action: "identity.put".into(),
                    object: format!("identity/{sequence}"),
                    detail: String::new(),
                    refused: sequence.is_multiple_of(9).then(|| "policy".into()),
                    before: [sequence.to_le_bytes()[0]; 32],
                    after: [(sequence + 1).to_le_bytes()[0]; 32],
                    previous: head.hash,
                    hash: [0; 32],
                    attachment: ByteBuf::new(),
                    trial_field: 0,
                };
                record.hash = record.expected_hash();
                head = AuditHead { sequence, hash: record.hash };
                record
            })
            .collect();
        (records, head)
    }

    #[test]
    fn an_untouched_chain_verifies() {
        let (records, head) = chain(5);
        assert_eq!(verify_audit_chain(records.iter(), head), Ok(5));
    }

    #[test]
    fn the_hash_can_be_computed_from_an_encoded_record() {
        let (mut records, _) = chain(2);
        records[1].refused = Some("policy".into());
        for record in records {
            let encoded = postcard::to_vec(&record).unwrap();
            let text = &encoded[..encoded.len() - 4 * 32];
            let hashes = [&record.before, &record.after, &record.previous];
            assert_eq!(hash_of_encoded(text, hashes), Some(record.expected_hash()));
            assert_eq!(
                hash_of_encoded(&text[1..], hashes).filter(|hash| *hash == record.expected_hash()),
                None
            );
            assert_eq!(hash_of_encoded(&text[..text.len() - 1], hashes), None);
            assert_eq!(hash_of_encoded(&encoded, hashes), None);
        }
    }

    #[test]
    fn verification_detects_changed_removed_and_reordered_records() {
        let (good, head) = chain(5);

        let mut changed = good.clone();
        changed[2].actor = "mallory".into();
        assert_eq!(verify_audit_chain(changed.iter(), head), Err(AuditChainError::Changed { sequence: 3 }));
        changed[2].hash = changed[2].expected_hash();
        assert_eq!(verify_audit_chain(changed.iter(), head), Err(AuditChainError::Unlinked { sequence: 4 }));

        let mut removed = good.clone();
        removed.remove(2);
        assert_eq!(
            verify_audit_chain(removed.iter(), head),
            Err(AuditChainError::Gap { expected: 3, found: 4 })
        );
        removed.truncate(2);
        assert_eq!(
            verify_audit_chain(removed.iter(), head),
            Err(AuditChainError::Truncated { found: 2, head: 5 })
        );

        let mut reordered = good;
        reordered.swap(1, 3);
        assert_eq!(
            verify_audit_chain(reordered.iter(), head),
            Err(AuditChainError::Gap { expected: 2, found: 4 })
        );
    }
}
