//! Restores a cluster offline, from whatever has survived: its continuous backup, a backup file or data directories. The
//! newest ledger and the consumers' records show what was revoked, rotated, ended or removed after that, so that the restore
//! revives none of it. The result is the data directory of the first node of a new cluster.
//!
//! A restore blocks. Call it on a blocking thread of the Tokio runtime.

pub mod consumer_file;
mod continuous;
mod error;
mod ledgers;
mod records;
mod survivors;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

pub use archive::{HistoryError, MissingBackup};
use cluster::RestoredNode;
pub use continuous::ArchiveAccess;
use continuous::RebuiltState;
pub use error::RestoreError;
use ledgers::{LedgerSource, check_has_entries, ends_in_archive, find_gap, last_revision, newest_ledger};
use model::{
    ReplaySummary, RestoreParams, State,
    audit::AuditRecord,
    history::ChainKind,
    ledger::{FeedRecord, LedgerEntry},
    level::Level,
    name::{CredentialName, NodeId},
    restore::UndoSummary,
    sealed::Ciphertext,
    table::{Row as _, RowRecord},
    time::{Span, Time},
};
pub use node::ledger_file;
use node::{config::JoinedNode, service::feed::snapshot::REVISION_GAP};
pub use records::ConsumerRecord;
use records::ConsumerRecordSet;
use survivors::{SurvivingDirectory, continue_archive, find_newer_secrets, read_survivors};
use workers::{
    DataKey, RootKey,
    backup::{BackupError, BackupInfo, BackupReader},
};

use crate::owner::create_for_owner;

type SurvivingSecrets = BTreeMap<(CredentialName, u32, Time), Ciphertext>;

/// The state on which the ledger is replayed.
struct RestoreBase {
    info: BackupInfo,
    complete_until: Time,
    /// See [`RestoreParams::is_from_archive`].
    is_from_log: bool,
    secrets: SurvivingSecrets,
}

pub struct RestorePlan<'a> {
    /// A backup file, which the first root key must open. The archive is used instead if it is newer than the ledgers.
    pub file: Option<PathBuf>,
    pub access: ArchiveAccess,
    /// The cluster's name in the archive. Needed only if the root key decrypts the backups of several clusters.
    pub cluster: Option<String>,
    /// The moment whose declarations are put back.
    pub until: Option<Time>,
    pub is_rehearsal: bool,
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
    /// The configured id, or 0. The node gets another if the cluster would refuse it.
    pub node: NodeId,
    pub address: String,
}

#[derive(Debug)]
pub struct RestoreReport {
    pub node: NodeId,
    /// Why sources that were given could not be used, or only in part.
    pub unused_sources: Vec<String>,
    pub backup_info: BackupInfo,
    /// The state has every command from before this moment. Of later ones, a ledger supplies only some. It is
    /// unknown if the sources have timestamps in the future, which do not tell when a command was committed.
    pub complete_until: Option<Time>,
    /// The archive, if the state came from the continuous backup.
    pub archive: Option<String>,
    /// The data directory that had more than the archive.
    pub survivor: Option<PathBuf>,
    /// Set if the declarations of an earlier moment were put back.
    pub undo: Option<UndoSummary>,
    /// The identities with API access, if the restore cannot tell whether that access was withdrawn after the backup.
    pub unchecked_pipelines: Vec<String>,
    pub ledger: Option<PathBuf>,
    pub summary: ReplaySummary,
    pub loss_accepted: bool,
    /// The last revision. New events follow it.
    pub revision: u64,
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
    let (survivors, unreadable) = read_survivors(plan.ledgers);
    let ledgers =
        Vec::from_iter(plan.ledgers.iter().filter(|path| survivors.iter().all(|it| it.path != *path)));
    let check_ledgers =
        |state: &State| ledgers.iter().try_for_each(|path| check_has_entries(path, state.ledger_head()));
    let mut unused = Vec::new();
    let report = if let Some(path) = &plan.file {
        let root = plan.access.roots.first().ok_or(RestoreError::DataKey)?;
        let (info, state) = load_backup(path, root)?;
        check_ledgers(&state)?;
        // An unreadable data directory is not an error here, because its ledger may still be readable.
        unused.extend(unreadable.iter().map(ToString::to_string));
        let archived = newer_archive(plan, &state, &mut unused);
        let ledger_end = newest_ledger(plan.ledgers, state.ledger_head())?.map(|ledger| ledger.last.sequence);
        match archived {
            Some(archived) if ledger_end < Some(archived.replay.state.ledger_head().sequence) => {
                unused.push(format!("`{}` and its ledgers end before the archive does", path.display()));
                restore_rebuilt(plan, continue_archive(archived, survivors)?)?
            }
            archived => {
                // A longer ledger from another copy of the cluster may still lack revocations of the archive.
                if let Some(archived) = &archived {
                    newest_ledger(plan.ledgers, archived.replay.state.ledger_head())?;
                }
                let secrets = surviving_secrets(plan, &state, (archived, survivors), &mut unused);
                restore_file(plan, (path, root), (info, state), secrets)?
            }
        }
    } else {
        unreadable.into_iter().next().map_or(Ok(()), Err)?;
        let rebuilt = rebuild_without_file(plan, survivors, &mut unused);
        // A mistyped path is the likelier cause of a missing source.
        check_ledgers(rebuilt.as_ref().map_or(&State::default(), |rebuilt| &rebuilt.replay.state))?;
        restore_rebuilt(plan, rebuilt?)?
    };
    Ok(RestoreReport { unused_sources: unused, ..report })
}

/// Rebuilds the state from the archive, or else from the newest data directory. An archive that cannot be read is
/// reported as damage, because it may be newer than that directory.
fn rebuild_without_file(
    plan: &RestorePlan<'_>,
    survivors: Vec<SurvivingDirectory<'_>>,
    unused: &mut Vec<String>,
) -> Result<RebuiltState, RestoreError> {
    let error = match plan.access.rebuild(plan.cluster.clone(), plan.until) {
        Ok(archived) => return continue_archive(archived, survivors),
        Err(error) => error,
    };
    let newest = match survivors.into_iter().next() {
        Some(newest) if plan.until.is_none() => newest,
        _ => return Err(error),
    };
    let RestoreError::Archive(source) = error else {
        return if matches!(error, RestoreError::NoArchive) { newest.rebuild() } else { Err(error) };
    };
    // An archive without any full backup cannot be newer.
    if matches!(&source, HistoryError::NoBackup { missing: MissingBackup::Any, .. }) {
        unused.push(source.to_string());
        return newest.rebuild();
    }
    Ok(RebuiltState { damage: Some(source), ..newest.rebuild()? })
}

fn newer_archive(plan: &RestorePlan<'_>, backup: &State, unused: &mut Vec<String>) -> Option<RebuiltState> {
    plan.access.archive.as_ref()?;
    let recency = |state: &State| (state.timeline_id(), state.ledger_head().sequence, state.now());
    // An unconfirmed restore has a later timeline, but the original may have run on.
    let unconfirmed = backup.restoration().get(&0).filter(|restore| restore.confirmed.is_none());
    let has_run_on = |state: &State| {
        unconfirmed.is_some_and(|restore| state.ledger_head().sequence > restore.ledger.sequence)
    };
    let archived = plan.access.rebuild(Some(backup.cluster_name()), None);
    let archived = archived.map_err(|error| unused.push(error.to_string())).ok()?;
    // The part after the damage may be newer than the file and its ledgers.
    unused.extend(archived.damage.as_ref().map(ToString::to_string));
    let state = &archived.replay.state;
    let is_newer = recency(state) > recency(backup) || has_run_on(state);
    is_newer.then_some(archived)
}

/// Collects the secrets that the backup file lacks. Nothing else is taken from the other sources, because the operator
/// has chosen the file's declarations.
fn surviving_secrets(
    plan: &RestorePlan<'_>,
    backup: &State,
    (archived, survivors): (Option<RebuiltState>, Vec<SurvivingDirectory<'_>>),
    unused: &mut Vec<String>,
) -> SurvivingSecrets {
    let archived = archived.map(|rebuilt| ("the archive".to_owned(), Ok(rebuilt)));
    let survivors = survivors.into_iter().map(|it| (format!("`{}`", it.path.display()), it.rebuild()));
    let mut secrets = SurvivingSecrets::new();
    for (source, rebuilt) in archived.into_iter().chain(survivors) {
        let state = rebuilt.map(|rebuilt| rebuilt.replay.state).map_err(|error| error.to_string());
        match state.and_then(|state| find_newer_secrets(backup, &state, &plan.access.roots)) {
            Ok(found) => secrets.extend(found),
            Err(reason) => unused.push(format!("the secrets in {source} cannot be used: {reason}")),
        }
    }
    secrets
}

fn restore_file(
    plan: &RestorePlan<'_>,
    (path, root): (&Path, &RootKey),
    (info, mut state): (BackupInfo, State),
    secrets: SurvivingSecrets,
) -> Result<RestoreReport, RestoreError> {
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
    let base = RestoreBase { complete_until: info.created_at, info, is_from_log: false, secrets };
    let report = replay_ledger(plan, &mut state, base, newest.as_ref(), gap)?;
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

fn restore_rebuilt(plan: &RestorePlan<'_>, rebuilt: RebuiltState) -> Result<RestoreReport, RestoreError> {
    let RebuiltState { replay, damage, archive_end, survivor, earlier } = rebuilt;
    let archive::backup::Replay { mut state, index, backup, audit, ledger, .. } = replay;
    let roots = &plan.access.roots;
    if roots.iter().take(plan.access.node_key_count).all(|root| check_data_key(&state, root).is_err()) {
        return Err(RestoreError::DataKey);
    }
    let (head, audited, until) = (state.ledger_head(), state.audit_head().sequence, state.now());
    let archive = if archive_end.is_some() { plan.access.archive.as_ref() } else { None };
    // The ledger's segments reach further than the log if that is damaged, or if the backup was turned off.
    let archived = match archive {
        Some(archive) => {
            let entries = tokio::runtime::Handle::current().block_on(archive.ledger_after(&state))?;
            LedgerSource::from_archive(archive.location(), entries)
        }
        None => None,
    };
    let (newest, damage) = match archived {
        Some(archived) => {
            (Some(archived.extend(plan.ledgers)?), damage.or(Some(HistoryError::LogMissing { after: index })))
        }
        None => (newest_ledger(plan.ledgers, head)?, damage),
    };
    let gap = match damage {
        Some(source) if archive.is_none() => Some(RestoreError::UnreadableArchive(source)),
        None | Some(HistoryError::LogMissing { .. })
            if survivor.is_none() && state.backup_progress().is_none() =>
        {
            Some(RestoreError::BackupTurnedOff(until))
        }
        Some(source) => Some(RestoreError::ArchiveGap { until, source }),
        None if plan.access.archive.is_none() && state.backup_progress().is_some() => {
            Some(RestoreError::NoArchive)
        }
        None => find_gap(plan.ledgers, newest.as_ref().map_or(head, |newest| newest.last).sequence)?,
    };
    let base =
        RestoreBase { info: backup, complete_until: until, is_from_log: true, secrets: BTreeMap::new() };
    let report = replay_ledger(plan, &mut state, base, newest.as_ref(), gap)?;
    let undo = earlier.map(|earlier| earlier.put_back(&mut state, roots, &plan.actor));
    let later = newest.map(|newest| newest.entries_after(head.sequence)).transpose()?;
    let ledger = ledger.into_iter().map(Ok).chain(later.into_iter().flatten());
    write_data_dir(plan, &mut state, audited, audit.into_iter().map(Ok), ledger)?;
    Ok(RestoreReport {
        archive: archive.map(|archive| archive.location().to_owned()),
        survivor,
        undo,
        ..report
    })
}

/// Applies what the ledgers and the consumers know about the time after the base. `gap` says why changes may be
/// missing, and is returned as the error unless the operator has accepted the loss.
fn replay_ledger(
    plan: &RestorePlan<'_>,
    state: &mut State,
    base: RestoreBase,
    newest: Option<&LedgerSource>,
    gap: Option<RestoreError>,
) -> Result<RestoreReport, RestoreError> {
    let (head, is_complete) = (state.ledger_head(), gap.is_none());
    if let Some(gap) = gap
        && plan.accept_loss.is_none()
    {
        return Err(gap);
    }
    let records = ConsumerRecordSet::read(plan.consumers)?;
    records.check_consistent(state, newest)?;
    let last_known = newest.map(|newest| last_revision(newest, head)).transpose()?.unwrap_or_default();
    let (backup_info, complete_until) = (base.info.clone(), state.clock_time(base.complete_until));
    let options = check_loss(plan, base, records.merged, last_known.max(state.revision()), is_complete)?;
    let options = RestoreParams { at: restore_time(plan, state, newest)?, ..options };
    let entries = newest.map(|newest| newest.entries_after(head.sequence)).transpose()?;
    let mut summary =
        state.restore(entries.into_iter().flatten().map(|entry| Ok::<_, RestoreError>(entry?)), &options)?;
    summary.last_entry_at = summary.last_entry_at.map(|at| state.clock_time(at));
    let is_ahead = summary.last_entry_at.unwrap_or_default().max(complete_until).lead_over(plan.at).is_some();
    let is_unchecked = options.accepted_loss.is_some() || state.level() < Level::FIFTH;
    let pipelines =
        state.identities().values().filter(|identity| is_unchecked && identity.api_access.is_some());
    Ok(RestoreReport {
        node: state.usable_node_id(plan.node),
        unused_sources: Vec::new(),
        backup_info,
        complete_until: (!is_ahead).then_some(complete_until),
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

/// The time of a restore identifies its timeline. If the sources are ahead of the clock, each restore from
/// them starts at their last timestamp, so this one must pass the timelines that earlier ones have begun
/// there. A timeline that began much later is ignored, because passing it would put the cluster's time
/// further ahead.
fn restore_time(
    plan: &RestorePlan<'_>,
    state: &State,
    newest: Option<&LedgerSource>,
) -> Result<Time, RestoreError> {
    let mut sources_end = state.now();
    if let Some(newest) = newest {
        let unseen_after = newest.last.sequence.saturating_sub(1).max(state.ledger_head().sequence);
        for entry in newest.entries_after(unseen_after)? {
            sources_end = sources_end.max(entry?.statement()?.at);
        }
    }
    if sources_end <= plan.at {
        return Ok(plan.at);
    }
    // A restore from a file must also work while the archive is down.
    let used = plan.access.archive.as_ref().and_then(|archive| {
        tokio::runtime::Handle::current()
            .block_on(archive.used_timelines(&state.cluster_name()))
            .inspect_err(|error| tracing::warn!(%error, "failed to list the timelines in the archive"))
            .ok()
    });
    let latest = sources_end.plus(Span::minutes(1));
    let last = used.into_iter().flatten().map(Time).filter(|at| *at <= latest).fold(sources_end, Time::max);
    // The archive does not know unconfirmed restores, so the milliseconds of the clock tell those apart.
    Ok(last.plus(Span(1 + plan.at.0 % 1_000)))
}

/// Checks for lost events by comparing the last known revision with the last one that was seen.
fn check_loss(
    plan: &RestorePlan<'_>,
    base: RestoreBase,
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
    let is_from_archive = base.is_from_log;
    let highest_known = last_known.max(consumer_records.revision());
    Ok(RestoreParams {
        at: plan.at,
        by: plan.actor.clone(),
        backup_at: base.complete_until,
        accepted_loss: if is_lost { plan.accept_loss.clone() } else { None },
        // Consumers may have received events in the last seconds, which the archive lacks.
        skipped_revisions: if is_lost || is_from_archive {
            REVISION_GAP.max(plan.seen_revision.saturating_sub(highest_known))
        } else {
            0
        },
        is_from_archive,
        is_rehearsal: plan.is_rehearsal,
        consumer_records,
        surviving_secrets: base.secrets,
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
    let node = state.usable_node_id(plan.node);
    let first = RestoredNode { data_dir: plan.data.clone(), node, address: plan.address.clone() };
    let create_error = |source| RestoreError::CreateDataDir { folder: plan.data.clone(), source };
    create_for_owner(&plan.data, create_error, || {
        cluster::create_restored_node(&first, state, audit, ledger).map_err(create_error)?;
        if node == plan.node {
            return Ok(());
        }
        let peers = BTreeMap::from([(node.0.to_string(), plan.address.clone())]);
        JoinedNode { node: node.0, peers, replaces: Some(plan.node.0) }
            .write(&plan.data)
            .map_err(create_error)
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
