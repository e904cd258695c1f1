//! Documents and conversions of ledger entries and the ledger's head.

use model::ledger::LedgerEntry;

use crate::{Hex, field::document};
use api::v1;

document! {
    /// The last entry of a ledger
    struct LedgerHead shows v1::GetLedgerResponse {
        sequence: u64,
        hash: Hex,
        /// The revision of the last event; set only if the head was read from the cluster
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64> = (|wire: &v1::GetLedgerResponse| Some(wire.revision)),
        /// The key for `revolve ledger verify --key`; set only if the head was read from the cluster
        #[serde(skip_serializing_if = "Option::is_none")]
        public_key: Option<String>,
    }
}

/// Converts a ledger entry to its message, including the decoded statement if this build can decode it.
#[must_use]
pub fn to_wire(entry: &LedgerEntry) -> v1::LedgerEntry {
    let undecoded = v1::LedgerEntry {
        sequence: entry.sequence,
        previous: entry.previous.to_vec(),
        hash: entry.hash.to_vec(),
        body: entry.body.clone(),
        ..v1::LedgerEntry::default()
    };
    let Ok(statement) = entry.statement() else { return undecoded };
    let content = &statement.fact;
    v1::LedgerEntry {
        at_ms: statement.at.0,
        subject: content.subject(),
        statement: content.description(),
        reason_code: content.reason_code().map(|code| code.as_str().to_owned()).unwrap_or_default(),
        revision: content.revision().unwrap_or_default(),
        actor: statement.actor,
        action: statement.action,
        why: statement.reason,
        ..undecoded
    }
}

/// Converts a message to a ledger entry. The caller must check that it continues the hash chain.
///
/// # Errors
/// Fails if a hash is not 32 bytes long.
pub fn from_wire(entry: &v1::LedgerEntry) -> Result<LedgerEntry, std::array::TryFromSliceError> {
    Ok(LedgerEntry {
        sequence: entry.sequence,
        previous: entry.previous.as_slice().try_into()?,
        hash: entry.hash.as_slice().try_into()?,
        body: entry.body.clone(),
    })
}
