//! Documents of backups and restores.

use schemars::JsonSchema;
use serde::Serialize;

use super::{Hex, Timestamp};

/// The metadata of a backup
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    pub file: String,
    pub cluster: String,
    pub created_at: Timestamp,
    pub applied: u64,
    pub revision: u64,
    pub ledger_entry: u64,
    pub ledger_hash: Hex,
    pub data_key: Option<u32>,
    /// The root key that decrypts the backup, if the backup names one
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_key: Option<String>,
    pub digest: Hex,
    pub records: u64,
    /// Whether every chunk was decrypted with the root key and the state was checked against its digest
    pub opened: bool,
}

/// The result of a restore
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSummary {
    /// The data directory that was created
    pub data: String,
    pub backup_at: Timestamp,
    pub ledger: Option<String>,
    /// Ledger entries that were replayed
    pub entries: u64,
    /// Events after the end of the ledger that consumers reported
    pub told_by_consumers: u64,
    pub revision: u64,
    pub loss_accepted: bool,
    pub lost_secrets: Vec<String>,
    pub to_retire: Vec<String>,
    pub unproven: Vec<String>,
    pub temporary_users: Vec<String>,
}
