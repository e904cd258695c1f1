//! The rows that record backups, restores and login checks.

use serde::{Deserialize, Serialize};

use super::LedgerHead;
use crate::{name::CredentialName, process::attempt::Liveness, stored, table::Row, time::Time};

/// Marks a restored state. The cluster only observes until an operator confirms the restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub at: Time,
    pub by: String,
    pub backup_at: Time,
    /// The ledger's head in the backup.
    pub backup: LedgerHead,
    /// The head of the ledger that was replayed on top of the backup.
    pub ledger: LedgerHead,
    /// The operator's reason for accepting the loss of later changes, if any.
    pub accepted_loss: Option<String>,
    /// When, by whom and why the restore was confirmed.
    pub confirmed: Option<(Time, String, String)>,
    /// Whether the state came from the continuous backup or a data directory. It may then lack the last changes, such as
    /// the replacement of a revoked value.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub is_from_archive: bool,
    /// A rehearsal contacts no target or store, and cannot be confirmed.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_rehearsal: bool,
}

impl Row for RestoreRecord {
    type Key = u8;
    const TAG: u8 = 25;
    const IN_LEDGER: bool = true;
}

/// A credential whose current secret is missing from the backup. The credential is not served and must be rotated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostSecret {
    pub credential: CredentialName,
    pub version: u32,
    pub since: Time,
}

impl Row for LostSecret {
    type Key = CredentialName;
    const TAG: u8 = 26;
}

/// The last backup that was downloaded completely. The cluster cannot know whether the file still exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// When the backed-up state was read.
    pub at: Time,
    pub by: String,
    pub reason: String,
    /// The last log entry in the backup.
    pub applied: u64,
    /// The last revision in the backup.
    pub revision: u64,
    /// The last ledger entry in the backup.
    pub ledger: u64,
}

impl Row for LastBackup {
    type Key = u8;
    const TAG: u8 = 29;
}

/// The result of a test login with a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginCheck {
    pub credential: CredentialName,
    pub version: u32,
    pub at: Time,
    pub found: Liveness,
    /// The target's explanation, truncated.
    pub note: String,
    /// Problems in the stores from which consumers read the version. Empty if there are none.
    pub stores: String,
    /// Whether the version is withheld until a test is conclusive, because a restore may have lost a newer one.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_awaited: bool,
    /// Whether a store was added, or the problems in `stores` were found by a check on request, which repairs nothing.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_repair_due: bool,
}

impl Row for LoginCheck {
    type Key = (CredentialName, u32);
    const TAG: u8 = 30;

    /// The checks that have found a problem.
    fn is_marked(&self) -> bool {
        matches!(self.found, Liveness::Refused | Liveness::Absent)
            || !self.stores.is_empty()
            || self.is_awaited
    }
}
