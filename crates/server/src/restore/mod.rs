//! Restores a cluster from a backup, offline. The newest ledger and the consumers' records show what was revoked,
//! rotated, ended or removed since the backup, so that the restore revives none of it. The result is the data directory
//! of the first node of a new cluster.

pub mod consumer_file;
mod records;

use std::{
    io,
    path::{Path, PathBuf},
};

use cluster::RestoredNode;
use model::{
    ReplaySummary, RestoreParams, State,
    ledger::{FeedRecord, FeedRecordError, LedgerChainError, LedgerEntry, LedgerFact, LedgerHead},
    name::NodeId,
    table::{LoadError, RowRecord},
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
    /// Files and data directories that may hold a ledger. The newest one that continues the backup is used.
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

/// Reads and checks a whole backup.
pub fn load_backup(backup: &Path, root: &RootKey) -> Result<(BackupInfo, State), RestoreError> {
    let reader = BackupReader::open(backup)?;
    let info = reader.info().clone();
    let mut count = 0;
    let records = reader.chunks(root)?.enumerate().flat_map(|(number, chunk)| {
        let damaged = || BackupError::Chunk(u32::try_from(number).unwrap_or(u32::MAX));
        let records =
            chunk.and_then(|chunk| postcard::from_bytes::<Vec<RowRecord>>(&chunk).map_err(|_| damaged()));
        match records {
            Ok(records) => records.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(RestoreError::Backup(error))],
        }
    });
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
    let options = check_loss(plan, &backup_info, records.merged, last_known, newest.is_some())?;
    let entries: Box<dyn Iterator<Item = Result<LedgerEntry, RestoreError>>> = match &newest {
        Some(newest) => Box::new(newest.entries_after(head)?.map(|entry| entry.map_err(RestoreError::from))),
        None => Box::new(std::iter::empty()),
    };
    let summary = state.restore(entries, &options)?;
    let create_error = |source| RestoreError::CreateDataDir { folder: plan.data.clone(), source };
    create_for_owner(&plan.data, create_error, || write_data_dir(plan, &mut state, newest.as_ref()))?;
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
    has_ledger: bool,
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
    let is_lost = problem.is_some() || !has_ledger;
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

fn write_data_dir(
    plan: &RestorePlan<'_>,
    state: &mut State,
    newest: Option<&LedgerSource>,
) -> Result<(), RestoreError> {
    state.drain_changes();
    let new_entries = state.drain_ledger().into_iter().map(Ok);
    let first = RestoredNode { data_dir: plan.data.clone(), node: plan.node, address: plan.address.clone() };
    let create_error = |source| RestoreError::CreateDataDir { folder: plan.data.clone(), source };
    match newest {
        Some(newest) => {
            // Copy the whole ledger, so that the chain can still be verified.
            let existing = newest.entries_after(LedgerHead::default())?;
            cluster::create_restored_node(&first, state, existing.chain(new_entries)).map_err(create_error)
        }
        None => cluster::create_restored_node(&first, state, new_entries).map_err(create_error),
    }
}

/// A ledger that continues the backup.
#[derive(Debug)]
struct LedgerSource {
    path: PathBuf,
    last: LedgerHead,
}

impl LedgerSource {
    fn entries_after(
        &self,
        head: LedgerHead,
    ) -> io::Result<impl Iterator<Item = io::Result<LedgerEntry>> + use<>> {
        let last = self.last.sequence;
        let is_valid =
            move |entry: &io::Result<LedgerEntry>| entry.as_ref().is_ok_and(|entry| entry.sequence <= last);
        let is_in_backup = move |entry: &io::Result<LedgerEntry>| {
            entry.as_ref().is_ok_and(|entry| entry.sequence <= head.sequence)
        };
        // Ignore everything after the last valid entry, even if it is unreadable.
        Ok(ledger_file::read(&self.path)?.take_while(is_valid).skip_while(is_in_backup))
    }
}

/// Returns the longest ledger that continues `head`. The shorter ones must agree with it.
fn newest_ledger(paths: &[PathBuf], head: LedgerHead) -> Result<Option<LedgerSource>, RestoreError> {
    let mut sources = Vec::new();
    for path in paths {
        if let Some(last) = last_continuing_entry(path, head)? {
            sources.push(LedgerSource { path: path.clone(), last });
        }
    }
    sources.sort_by_key(|source| source.last.sequence);
    let Some(newest) = sources.pop() else { return Ok(None) };
    for entry in newest.entries_after(head)? {
        let entry = entry?;
        let contradicts =
            |other: &&LedgerSource| other.last.sequence == entry.sequence && other.last.hash != entry.hash;
        if let Some(other) = sources.iter().find(contradicts) {
            return Err(RestoreError::Forked(other.path.clone(), entry.sequence));
        }
    }
    Ok(Some(newest))
}

/// Returns the last valid entry of a ledger, if the ledger continues `head` without a gap.
fn last_continuing_entry(path: &Path, head: LedgerHead) -> Result<Option<LedgerHead>, RestoreError> {
    let mut last: Option<LedgerHead> = None;
    let mut continues = head.sequence == 0;
    let mut entries = ledger_file::read(path)?.peekable();
    if head.sequence == 0 && entries.peek().is_none() && ledger_file::is_ledger(path) {
        // No entry was written before the backup or after it.
        return Ok(Some(head));
    }
    for entry in entries {
        // A torn or damaged entry ends this ledger; another one may be longer.
        let Some(entry) = entry.ok().filter(|entry| entry.verify_hash().is_ok()) else { break };
        match last.map_or(Ok(()), |last| entry.verify_after(last)) {
            Ok(()) => {}
            Err(LedgerChainError::Gap { expected, found })
                if found > expected && found <= head.sequence + 1 => {}
            Err(_) => break,
        }
        let at_head = entry.sequence == head.sequence;
        let follows_head = entry.sequence == head.sequence + 1;
        if at_head && entry.hash != head.hash || follows_head && entry.previous != head.hash {
            return Err(RestoreError::Forked(path.to_owned(), head.sequence));
        }
        if last.is_none() && entry.sequence > head.sequence + 1 {
            return Ok(None);
        }
        continues |= at_head || follows_head;
        last = Some(entry.head());
    }
    Ok(last.filter(|_| continues))
}

/// The last revision in the ledger, including revisions that a former restore has skipped.
fn last_revision(newest: &LedgerSource, head: LedgerHead) -> Result<u64, RestoreError> {
    let mut revision = 0;
    for entry in newest.entries_after(head)? {
        match entry?.statement()?.fact {
            LedgerFact::Event(event) => revision = event.revision,
            LedgerFact::Restored { next_revision, .. } => revision = next_revision.saturating_sub(1),
            LedgerFact::Version(_)
            | LedgerFact::Current { .. }
            | LedgerFact::Revocation(_)
            | LedgerFact::Grant(_)
            | LedgerFact::TokenRevoked(_)
            | LedgerFact::TokenRefreshed(_)
            | LedgerFact::Removed { .. }
            | LedgerFact::Departure(_)
            | LedgerFact::Returned { .. }
            | LedgerFact::DirectoryUser(_)
            | LedgerFact::Cursors(_) => {}
        }
    }
    Ok(revision)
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
