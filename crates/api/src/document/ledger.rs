//! The ledger: its entries and its end.

use model::ledger::LedgerEntry;

use super::{Hex, field::document};
use crate::v1;

document! {
    /// The last entry of a ledger
    struct LedgerHead shows v1::GetLedgerResponse {
        sequence: u64,
        hash: Hex,
        /// The revision of the last event, where the cluster was asked
        #[serde(skip_serializing_if = "Option::is_none")]
        revision: Option<u64> = (|wire: &v1::GetLedgerResponse| Some(wire.revision)),
        /// What `revolve ledger verify --key` checks signatures with, where the cluster was asked
        #[serde(skip_serializing_if = "Option::is_none")]
        public_key: Option<String>,
    }
}

/// An entry with what it states, as far as this build can read it.
#[must_use]
pub fn to_wire(entry: &LedgerEntry) -> v1::LedgerEntry {
    let bare = v1::LedgerEntry {
        sequence: entry.sequence,
        previous: entry.previous.to_vec(),
        hash: entry.hash.to_vec(),
        body: entry.body.clone(),
        ..v1::LedgerEntry::default()
    };
    let Ok(statement) = entry.statement() else { return bare };
    let what = &statement.what;
    v1::LedgerEntry {
        at_ms: statement.at.0,
        subject: what.subject(),
        statement: what.verb(),
        reason_code: what.code().map(|code| code.as_str().to_owned()).unwrap_or_default(),
        revision: what.revision().unwrap_or_default(),
        actor: statement.actor,
        action: statement.action,
        why: statement.why,
        ..bare
    }
}

/// The entry that was sent. Checking that it follows is left to the caller.
///
/// # Errors
/// A hash does not have 32 bytes.
pub fn from_wire(entry: &v1::LedgerEntry) -> Result<LedgerEntry, std::array::TryFromSliceError> {
    Ok(LedgerEntry {
        sequence: entry.sequence,
        previous: entry.previous.as_slice().try_into()?,
        hash: entry.hash.as_slice().try_into()?,
        body: entry.body.clone(),
    })
}
