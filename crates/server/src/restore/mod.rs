//! Restores a cluster from a backup, offline. The newest ledger and the consumers' records show what was revoked,
//! rotated, ended or removed since the backup, so that the restore revives none of it. The result is the data directory
//! of the first node of a new cluster.

pub mod consumer_file;
mod ledgers;
mod records;

use std::{
    io,
    path::{Path, PathBuf},
};

use cluster::RestoredNode;
use ledgers::{LedgerSource, find_gap, last_revision, newest_ledger};
use model::{
    ReplaySummary, RestoreParams, State,
    audit::AuditRecord,
    history::ChainKind,
    ledger::{FeedRecord, FeedRecordError, LedgerChainError, LedgerEntry},
    name::NodeId,
    table::{LoadError, Row as _, RowRecord},
    time::Time,
};
pub use node::ledger_file;
pub use records::ConsumerRecord;
use records::ConsumerRecordSet;
use workers::{
    DataKey, RootKey,
    backup::{BackupError, BackupInfo, BackupReader},
};

use crate::owner::create_for_owner;

/// Revisions that are skipped after an accepted loss, so that no revision is given to two events.
const REVISION_GAP: u64 = 1_000_000;

pub struct RestorePlan<'a> {
    pub backup: &'a Path,
    /// Files and data directories that may hold a ledger. Together they must continue the backup.
    pub ledgers: &'a [PathBuf],
    /// Whatever these records show as invalidated stays invalid, even if the ledger ends earlier.
    pub consumers: &'a [ConsumerRecord],
    /// A revision that is known to have been observed.
    pub seen_revision: u64,
    /// The reason for accepting that revocations since the backup may be lost.
    pub accept_loss: Option<String>,
    pub actor: String,
    pub at: Time,
    /// The data directory of the first node, which must be empty.
    pub data: PathBuf,
    pub node: NodeId,
    pub address: String,
    pub root: &'a RootKey,
}

#[derive(Debug)]
pub struct RestoreReport {
    pub backup_info: BackupInfo,
    pub ledger: Option<PathBuf>,
    pub summary: ReplaySummary,
    pub loss_accepted: bool,
    /// The last revision. New events follow it.
    pub revision: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("the state in the backup cannot be read")]
    Load(#[from] LoadError),
    #[error("a ledger cannot be read")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Ledger(#[from] LedgerChainError),
    #[error(
        "no ledger was found that continues from entry {head}, the last one in the backup{searched_paths}"
    )]
    NoLedger {
        /// The last ledger entry in the backup.
        head: u64,
        searched_paths: String,
    },
    #[error("the ledger ends at entry {end}, but `{path}` shows that it went on to entry {resumes} at least")]
    LedgerGap { end: u64, path: PathBuf, resumes: u64 },
    #[error("the ledger ends at entry {end}, but `{path}` has a damaged end that may hold later entries")]
    DamagedLedgerEnd { end: u64, path: PathBuf },
    /// A later revision was observed than the ledger contains.
    #[error("the newest ledger ends at revision {found}, and revision {seen} is known to have been seen")]
    LedgerTooOld { found: u64, seen: u64 },
    /// Consumers have seen revisions whose events are neither in their records nor in the ledger.
    #[error(
        "the newest ledger ends at revision {found}, consumers have seen revision {seen}, and no record holds revision {missing}"
    )]
    MissingEvents {
        found: u64,
        seen: u64,
        /// The first revision without an event.
        missing: u64,
    },
    #[error("the record `{file}` of a consumer cannot be used")]
    InvalidRecord { file: PathBuf, source: consumer_file::ConsumerFileError },
    #[error("the records of the consumers cannot be used together")]
    IncompatibleRecords(#[source] FeedRecordError),
    #[error("`{file}` and {other} contradict each other: they differ at revision {revision}")]
    Contradiction { revision: u64, file: PathBuf, other: String },
    #[error(
        "`{0}` does not belong to this cluster, or has diverged since entry {1}: its entries contradict the others"
    )]
    Forked(PathBuf, u64),
    #[error("the root key does not open the data key in the backup")]
    DataKey,
    #[error("failed to create the data directory `{folder}`")]
    CreateDataDir { folder: PathBuf, source: io::Error },
}

fn read_rows(
    backup: &Path,
    root: &RootKey,
) -> Result<(BackupInfo, impl Iterator<Item = Result<RowRecord, RestoreError>>), RestoreError> {
    let reader = BackupReader::open(backup)?;
    let info = reader.info().clone();
    let records = reader.chunks(root)?.enumerate().flat_map(|(number, chunk)| {
        let damaged = || BackupError::Chunk(u32::try_from(number).unwrap_or(u32::MAX));
        let records =
            chunk.and_then(|chunk| postcard::from_bytes::<Vec<RowRecord>>(&chunk).map_err(|_| damaged()));
        match records {
            Ok(records) => records.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(RestoreError::Backup(error))],
        }
    });
    Ok((info, records))
}

/// Reads and checks a whole backup.
pub fn load_backup(backup: &Path, root: &RootKey) -> Result<(BackupInfo, State), RestoreError> {
    let (info, records) = read_rows(backup, root)?;
    let mut count = 0;
    let state = State::load::<RestoreError>(records.inspect(|_| count += 1))?;
    if count != info.records || state.digest().to_bytes() != info.digest {
        return Err(BackupError::Content.into());
    }
    if let Some(key) = state.active_data_key() {
        DataKey::unwrap(key.id, &key.wrapped, root).map_err(|_| RestoreError::DataKey)?;
    }
    Ok((info, state))
}

/// Nothing is written before an error, except for [`RestoreError::CreateDataDir`].
pub fn restore(plan: &RestorePlan<'_>) -> Result<RestoreReport, RestoreError> {
    let (backup_info, mut state) = load_backup(plan.backup, plan.root)?;
    let head = state.ledger_head();
    let newest = newest_ledger(plan.ledgers, head)?;
    if newest.is_none() && plan.accept_loss.is_none() {
        return Err(RestoreError::NoLedger {
            head: head.sequence,
            searched_paths: describe_searched_paths(plan.ledgers),
        });
    }
    let records = ConsumerRecordSet::read(plan.consumers)?;
    records.check_consistent(&state, newest.as_ref())?;
    let last_known = match &newest {
        Some(newest) => last_revision(newest, head)?.max(backup_info.revision),
        None => backup_info.revision,
    };
    let gap = newest.as_ref().map(|newest| find_gap(plan.ledgers, newest)).transpose()?.flatten();
    let is_complete = newest.is_some() && gap.is_none();
    let options = check_loss(plan, &backup_info, records.merged, last_known, is_complete)?;
    if let Some(gap) = gap.filter(|_| plan.accept_loss.is_none()) {
        return Err(gap);
    }
    let entries: Box<dyn Iterator<Item = Result<LedgerEntry, RestoreError>>> = match &newest {
        Some(newest) => {
            Box::new(newest.entries_after(head.sequence)?.map(|entry| entry.map_err(RestoreError::from)))
        }
        None => Box::new(std::iter::empty()),
    };
    let audited = state.audit_head().sequence;
    let summary = state.restore(entries, &options)?;
    let create_error = |source| RestoreError::CreateDataDir { folder: plan.data.clone(), source };
    create_for_owner(&plan.data, create_error, || {
        write_data_dir(plan, &mut state, audited, newest.as_ref())
    })?;
    let ledger = newest.map(|newest| newest.path);
    let loss_accepted = options.accepted_loss.is_some();
    Ok(RestoreReport { backup_info, ledger, summary, loss_accepted, revision: state.revision() })
}

/// Checks for lost events by comparing the last known revision with the last one that was seen.
fn check_loss(
    plan: &RestorePlan<'_>,
    info: &BackupInfo,
    consumer_records: FeedRecord,
    last_known: u64,
    is_ledger_complete: bool,
) -> Result<RestoreParams, RestoreError> {
    let complete_up_to = consumer_records.complete_up_to(last_known);
    let problem = if complete_up_to < consumer_records.revision() {
        Some(RestoreError::MissingEvents {
            found: last_known,
            seen: consumer_records.revision(),
            missing: complete_up_to + 1,
        })
    } else if complete_up_to < plan.seen_revision {
        Some(RestoreError::LedgerTooOld { found: complete_up_to, seen: plan.seen_revision })
    } else {
        None
    };
    let is_lost = problem.is_some() || !is_ledger_complete;
    match problem {
        Some(problem) if plan.accept_loss.is_none() => return Err(problem),
        Some(_) | None => {}
    }
    let highest_known = last_known.max(consumer_records.revision());
    Ok(RestoreParams {
        at: plan.at,
        by: plan.actor.clone(),
        backup_at: info.created_at,
        accepted_loss: plan.accept_loss.clone().filter(|_| is_lost),
        skipped_revisions: if is_lost {
            REVISION_GAP.max(plan.seen_revision.saturating_sub(highest_known))
        } else {
            0
        },
        consumer_records,
    })
}

/// `audited` is the last audit record in the backup.
fn write_data_dir(
    plan: &RestorePlan<'_>,
    state: &mut State,
    audited: u64,
    newest: Option<&LedgerSource>,
) -> Result<(), RestoreError> {
    state.drain_changes();
    let saved_records = read_rows(plan.backup, plan.root)?.1.filter_map(|row| match row {
        Ok(row) => (row.table == AuditRecord::TAG).then(|| {
            let record = row.value.as_deref().and_then(AuditRecord::from_bytes);
            record.ok_or_else(|| io::Error::other(BackupError::Content))
        }),
        Err(error) => Some(Err(io::Error::other(error))),
    });
    let audit = saved_records.chain(state.drain_audit(audited).into_iter().map(Ok));
    // The ledger is copied from where the archive ends, so that the whole chain can still be verified.
    let archived = state.archive_progress(ChainKind::Ledger).head.sequence;
    let after = archived.min(state.needed_after(ChainKind::Ledger));
    let saved_entries = newest.map(|newest| newest.entries_after(after)).transpose()?;
    let ledger = saved_entries.into_iter().flatten().chain(state.drain_ledger().into_iter().map(Ok));
    let first = RestoredNode { data_dir: plan.data.clone(), node: plan.node, address: plan.address.clone() };
    cluster::create_restored_node(&first, state, audit, ledger)
        .map_err(|source| RestoreError::CreateDataDir { folder: plan.data.clone(), source })
}

fn describe_searched_paths(paths: &[PathBuf]) -> String {
    if paths.is_empty() {
        return "; none was given".to_owned();
    }
    let names: Vec<String> = paths.iter().map(|path| format!("`{}`", path.display())).collect();
    format!(" (searched {})", names.join(", "))
}

#[cfg(test)]
mod tests;
