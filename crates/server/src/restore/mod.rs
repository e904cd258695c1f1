//! Restores a cluster offline, from its continuous backup or from a backup file. The newest ledger and the consumers'
//! records show what was revoked, rotated, ended or removed after that, so that the restore revives none of it. The result
//! is the data directory of the first node of a new cluster.

pub mod consumer_file;
mod continuous;
mod ledgers;
mod records;

use std::{
    io,
    path::{Path, PathBuf},
};

pub use archive::HistoryError;
use cluster::RestoredNode;
pub use continuous::{ArchiveAccess, ArchiveSource};
use ledgers::{LedgerSource, ends_in_archive, find_gap, last_revision, newest_ledger};
use model::{
    ReplaySummary, RestoreParams, State,
    audit::AuditRecord,
    history::ChainKind,
    ledger::{FeedRecord, FeedRecordError, LedgerChainError, LedgerEntry},
    level::Level,
    name::NodeId,
    restore::UndoSummary,
    table::{LoadError, Row as _, RowRecord},
    time::Time,
};
pub use node::ledger_file;
use node::service::feed::snapshot::REVISION_GAP;
pub use records::ConsumerRecord;
use records::ConsumerRecordSet;
use workers::{
    DataKey, RootKey,
    backup::{BackupError, BackupInfo, BackupReader},
};

use crate::owner::create_for_owner;

pub enum RestoreSource {
    File {
        path: PathBuf,
        root: RootKey,
    },
    /// Needs a blocking thread of the Tokio runtime.
    Archive(ArchiveSource),
}

pub struct RestorePlan<'a> {
    pub source: RestoreSource,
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
}

#[derive(Debug)]
pub struct RestoreReport {
    pub backup_info: BackupInfo,
    /// The state has every command from before this moment. Of later ones, a ledger supplies only some.
    pub complete_until: Time,
    /// The archive, if the state came from the continuous backup.
    pub archive: Option<String>,
    /// The data directory that had more than the archive.
    pub survivor: Option<PathBuf>,
    /// Set if the declarations of an earlier moment were put back.
    pub undo: Option<UndoSummary>,
    /// The identities that may manage the cluster, if nothing shows whether that was withdrawn after the backup.
    pub unchecked_pipelines: Vec<String>,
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
    #[error("the ledger ends at entry {end} in the archive `{path}`, which never has the newest revocations")]
    LedgerEndsInArchive { end: u64, path: PathBuf },
    #[error(transparent)]
    Archive(#[from] HistoryError),
    #[error("the archive can be replayed only up to {until}, although it has later files")]
    ArchiveGap { until: Time, source: HistoryError },
    #[error("the continuous backup was turned off at {0}, and the cluster has run on without it")]
    BackupTurnedOff(Time),
    #[error("this root key decrypts the backups of several clusters: {0}")]
    SeveralClusters(String),
    #[error("the data directory `{path}` cannot be read")]
    UnreadableNode { path: PathBuf, source: io::Error },
    #[error("`{0}` is the data directory of another cluster, or from before an earlier restore")]
    OtherCluster(PathBuf),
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
    Ok((reader.info().clone(), reader.rows(root)?.map(|row| Ok(row?))))
}

/// Reads and checks a whole backup.
pub fn load_backup(backup: &Path, root: &RootKey) -> Result<(BackupInfo, State), RestoreError> {
    let (info, records) = read_rows(backup, root)?;
    let mut count = 0;
    let state = State::load::<RestoreError>(records.inspect(|_| count += 1))?;
    if count != info.records || state.digest().to_bytes() != info.digest {
        return Err(BackupError::Content.into());
    }
    check_data_key(&state, root)?;
    Ok((info, state))
}

fn check_data_key(state: &State, root: &RootKey) -> Result<(), RestoreError> {
    let unwrapped = state.active_data_key().map(|key| DataKey::unwrap(key.id, &key.wrapped, root));
    unwrapped.transpose().map(drop).map_err(|_| RestoreError::DataKey)
}

/// Nothing is written before an error, except for [`RestoreError::CreateDataDir`].
pub fn restore(plan: &RestorePlan<'_>) -> Result<RestoreReport, RestoreError> {
    match &plan.source {
        RestoreSource::File { path, root } => restore_file(plan, path, root),
        RestoreSource::Archive(source) => restore_archive(plan, source),
    }
}

fn restore_file(plan: &RestorePlan<'_>, path: &Path, root: &RootKey) -> Result<RestoreReport, RestoreError> {
    let (info, mut state) = load_backup(path, root)?;
    let (head, audited) = (state.ledger_head(), state.audit_head().sequence);
    let newest = newest_ledger(plan.ledgers, head)?;
    let gap = match &newest {
        None => Some(RestoreError::NoLedger {
            head: head.sequence,
            searched_paths: describe_searched_paths(plan.ledgers),
        }),
        Some(newest) => {
            find_gap(plan.ledgers, newest.last.sequence)?.or(ends_in_archive(plan.ledgers, newest)?)
        }
    };
    let report = replay_ledger(plan, &mut state, (info.created_at, info), newest.as_ref(), gap)?;
    let audit = read_rows(path, root)?.1.filter_map(|row| match row {
        Ok(row) => (row.table == AuditRecord::TAG).then(|| {
            let record = row.value.as_deref().and_then(AuditRecord::from_bytes);
            record.ok_or_else(|| io::Error::other(BackupError::Content))
        }),
        Err(error) => Some(Err(io::Error::other(error))),
    });
    // The ledger is copied from where the archive ends, so that the whole chain can still be verified.
    let archived = state.archive_progress(ChainKind::Ledger).head.sequence;
    let after = archived.min(state.needed_after(ChainKind::Ledger));
    let ledger = newest.map(|newest| newest.entries_after(after)).transpose()?;
    write_data_dir(plan, &mut state, audited, audit, ledger.into_iter().flatten())?;
    Ok(report)
}

fn restore_archive(plan: &RestorePlan<'_>, source: &ArchiveSource) -> Result<RestoreReport, RestoreError> {
    let continuous::RebuiltState { replay, damage, survivor, earlier } = source.rebuild(plan.ledgers)?;
    let archive::backup::Replay { mut state, index, backup, audit, ledger, .. } = replay;
    let roots = &source.access.roots;
    roots.first().map_or(Err(RestoreError::DataKey), |root| check_data_key(&state, root))?;
    let (head, audited, until) = (state.ledger_head(), state.audit_head().sequence, state.now());
    let archive = &source.access.archive;
    // The ledger's segments reach further than the log if that is damaged, or if the backup was turned off.
    let archived = tokio::runtime::Handle::current().block_on(archive.ledger_after(&state))?;
    let (newest, damage) = match LedgerSource::from_archive(archive.location(), archived) {
        Some(archived) => {
            (Some(archived.extend(plan.ledgers)?), damage.or(Some(HistoryError::LogMissing { after: index })))
        }
        None => (newest_ledger(plan.ledgers, head)?, damage),
    };
    let gap = match damage {
        Some(source) => Some(RestoreError::ArchiveGap { until, source }),
        None if survivor.is_none() && state.backup_progress().is_none() => {
            Some(RestoreError::BackupTurnedOff(until))
        }
        None => find_gap(plan.ledgers, newest.as_ref().map_or(head, |newest| newest.last).sequence)?,
    };
    let report = replay_ledger(plan, &mut state, (until, backup), newest.as_ref(), gap)?;
    let undo = earlier.map(|earlier| earlier.put_back(&mut state, roots, &plan.actor));
    let later = newest.map(|newest| newest.entries_after(head.sequence)).transpose()?;
    let ledger = ledger.into_iter().map(Ok).chain(later.into_iter().flatten());
    write_data_dir(plan, &mut state, audited, audit.into_iter().map(Ok), ledger)?;
    Ok(RestoreReport { archive: Some(archive.location().to_owned()), survivor, undo, ..report })
}

/// Applies what the ledgers and the consumers know about the time after `complete_until`. `gap` is a known loss.
fn replay_ledger(
    plan: &RestorePlan<'_>,
    state: &mut State,
    (complete_until, backup_info): (Time, BackupInfo),
    newest: Option<&LedgerSource>,
    gap: Option<RestoreError>,
) -> Result<RestoreReport, RestoreError> {
    let (head, is_complete) = (state.ledger_head(), gap.is_none());
    if let Some(gap) = gap.filter(|_| plan.accept_loss.is_none()) {
        return Err(gap);
    }
    let records = ConsumerRecordSet::read(plan.consumers)?;
    records.check_consistent(state, newest)?;
    let last_known = newest.map(|newest| last_revision(newest, head)).transpose()?.unwrap_or_default();
    let options =
        check_loss(plan, complete_until, records.merged, last_known.max(state.revision()), is_complete)?;
    let entries = newest.map(|newest| newest.entries_after(head.sequence)).transpose()?;
    let summary =
        state.restore(entries.into_iter().flatten().map(|entry| Ok::<_, RestoreError>(entry?)), &options)?;
    let is_unchecked = options.accepted_loss.is_some() || state.level() < Level::FIFTH;
    let pipelines =
        state.identities().values().filter(|identity| is_unchecked && identity.api_access.is_some());
    Ok(RestoreReport {
        backup_info,
        complete_until,
        archive: None,
        survivor: None,
        undo: None,
        unchecked_pipelines: pipelines.map(|identity| identity.name.to_string()).collect(),
        ledger: newest.map(|newest| newest.path.clone()),
        summary,
        loss_accepted: options.accepted_loss.is_some(),
        revision: state.revision(),
    })
}

/// Checks for lost events by comparing the last known revision with the last one that was seen.
fn check_loss(
    plan: &RestorePlan<'_>,
    backup_at: Time,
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
    let is_from_archive = matches!(plan.source, RestoreSource::Archive(_));
    let highest_known = last_known.max(consumer_records.revision());
    Ok(RestoreParams {
        at: plan.at,
        by: plan.actor.clone(),
        backup_at,
        accepted_loss: plan.accept_loss.clone().filter(|_| is_lost),
        // Consumers may have received events in the last seconds, which the archive lacks.
        skipped_revisions: if is_lost || is_from_archive {
            REVISION_GAP.max(plan.seen_revision.saturating_sub(highest_known))
        } else {
            0
        },
        is_from_archive,
        consumer_records,
    })
}

/// `audit` ends with the record `audited`, and `ledger` with the last entry that was replayed.
fn write_data_dir(
    plan: &RestorePlan<'_>,
    state: &mut State,
    audited: u64,
    audit: impl Iterator<Item = io::Result<AuditRecord>>,
    ledger: impl Iterator<Item = io::Result<LedgerEntry>>,
) -> Result<(), RestoreError> {
    state.drain_changes();
    let audit = audit.chain(state.drain_audit(audited).into_iter().map(Ok));
    let ledger = ledger.chain(state.drain_ledger().into_iter().map(Ok));
    let first = RestoredNode { data_dir: plan.data.clone(), node: plan.node, address: plan.address.clone() };
    let create_error = |source| RestoreError::CreateDataDir { folder: plan.data.clone(), source };
    create_for_owner(&plan.data, create_error, || {
        cluster::create_restored_node(&first, state, audit, ledger).map_err(create_error)
    })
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
