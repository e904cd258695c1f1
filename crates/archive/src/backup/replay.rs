//! Rebuilds a state from the archive, for a restore, a drill or the leader's own verification.
//!
//! A replay keeps a processor busy, so the methods that are not `async` block. Call them on a blocking thread of the Tokio runtime.

use std::{collections::BTreeSet, io, sync::Arc};

use futures::{StreamExt as _, stream};
use history::ChainEntry as _;
use model::{
    State,
    audit::AuditRecord,
    command::StampedCommand,
    ledger::LedgerEntry,
    restore::BackupPoint,
    table::{Row as _, RowRecord},
    time::Time,
};
use tokio::runtime::Handle;
use workers::{
    RootKey,
    backup::{BackupError, BackupInfo, BackupReader},
};

use super::{
    COMMAND_TAG,
    names::{BackupFile, FULL_DIR},
};
use crate::{Archive, HistoryError, MissingBackup};

const CONCURRENT_DOWNLOADS: usize = 16;

/// A state that is being rebuilt.
pub struct Replay {
    pub state: State,
    /// The last entry of the log that `state` includes.
    pub index: u64,
    /// The full backup from which it began.
    pub backup: BackupInfo,
    /// The history that was not archived at that backup, and what has followed. Collected only while `keeps_history` is set.
    pub audit: Vec<AuditRecord>,
    pub ledger: Vec<LedgerEntry>,
    keeps_history: bool,
}

impl Replay {
    /// Continues a state from elsewhere, which includes the entry at `index`.
    #[must_use]
    pub const fn from_state(state: State, index: u64, backup: BackupInfo) -> Self {
        Self { state, index, backup, audit: Vec::new(), ledger: Vec::new(), keeps_history: true }
    }

    /// Applies a command of the entry at `index`.
    pub fn apply(&mut self, index: u64, command: &StampedCommand) {
        let previous_audit_sequence = self.state.audit_head().sequence;
        // The cluster may have refused the command too. The digest check finds any different outcome.
        drop(self.state.apply(command));
        self.index = index;
        let (audit, ledger) = (self.state.drain_audit(previous_audit_sequence), self.state.drain_ledger());
        self.state.drain_changes();
        if self.keeps_history {
            self.audit.extend(audit);
            self.ledger.extend(ledger);
        }
    }
}

/// The clusters in the archive whose newest full backup one of these keys decrypts, each with the time of that backup.
pub fn find_clusters(archive: &Archive, roots: &[Arc<RootKey>]) -> Result<Vec<(String, Time)>, HistoryError> {
    let runtime = Handle::current();
    let is_cluster = |name: &String| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (mut found, mut other_key) = (Vec::new(), None);
    for cluster in runtime.block_on(archive.list_names(""))?.into_iter().filter(is_cluster) {
        let names = runtime.block_on(archive.list_names(&format!("{cluster}/{FULL_DIR}")))?;
        let Some(newest) = names.iter().filter_map(|name| BackupFile::parse(name)).max_by_key(|file| file.at)
        else {
            continue;
        };
        let name = newest.path(&cluster);
        // A cluster with a damaged file is listed too: its key is unknown, and an earlier backup may still be intact.
        match open(&name, runtime.block_on(archive.get(&name))?, roots) {
            Err(error @ HistoryError::OtherRootKey { .. }) => other_key = Some(error),
            Ok(_) | Err(_) => found.push((cluster, newest.at)),
        }
    }
    match other_key {
        _ if !found.is_empty() => Ok(found),
        Some(error) => Err(error),
        None => Err(archive.lacks_backup(MissingBackup::Any)),
    }
}

/// The files of one timeline of a cluster.
pub struct BackupListing {
    archive: Arc<Archive>,
    cluster: String,
    roots: Vec<Arc<RootKey>>,
    timeline: u64,
    files: Vec<BackupFile>,
    /// The last entry that the writer says it has archived.
    head: u64,
}

impl BackupListing {
    /// Lists the timeline that has replaced all others.
    pub async fn read(
        archive: Arc<Archive>,
        cluster: String,
        roots: Vec<Arc<RootKey>>,
    ) -> Result<Self, HistoryError> {
        archive.check_exists().await?;
        // Read the head files before the listing, so that they cannot name an upload that the listing misses.
        let [writers, superseded] = archive.list_writers(&cluster).await?;
        let mut heads = Vec::new();
        // The newest superseded timeline is the one in use if its successor has no files.
        for timeline in writers.difference(&superseded).chain(writers.intersection(&superseded).last()) {
            let head = archive.read_head(&cluster, *timeline, &roots).await?;
            heads.extend(head.filter(|head| head.is_authentic).map(|head| (*timeline, head.info.applied)));
        }
        let mut files = archive.list_backup_files(&cluster).await?;
        let timeline =
            current_timeline(&files, &superseded)?.ok_or_else(|| archive.lacks_backup(MissingBackup::Any))?;
        files.retain(|file| file.timeline == timeline);
        let head = heads.iter().find(|(other, _)| *other == timeline).map_or(0, |(_, applied)| *applied);
        Ok(Self { archive, cluster, roots, timeline, files, head })
    }

    /// Lists the full backups of the newest timeline, if that is later than the one of `state` and not
    /// superseded.
    pub async fn read_later(
        archive: Arc<Archive>,
        state: &State,
        roots: Vec<Arc<RootKey>>,
    ) -> Result<Option<Self>, HistoryError> {
        let cluster = state.cluster_name();
        let mut files = archive.list_files(&cluster, FULL_DIR).await?;
        files.retain(|file| file.timeline > state.timeline_id());
        if !files.is_empty() {
            let [_, superseded] = archive.list_writers(&cluster).await?;
            files.retain(|file| !superseded.contains(&file.timeline));
        }
        let Some(timeline) = files.last().map(|file| file.timeline) else { return Ok(None) };
        files.retain(|file| file.timeline == timeline);
        Ok(Some(Self { archive, cluster, roots, timeline, files, head: 0 }))
    }

    #[must_use]
    pub const fn timeline(&self) -> u64 {
        self.timeline
    }

    /// Rebuilds the newest state, as a restore does, and returns any damage that has stopped the replay early. If the replay
    /// passes `point`, checks that the state there is the one that the cluster had.
    pub fn rebuild(
        &self,
        point: Option<&BackupPoint>,
    ) -> Result<(Replay, Option<HistoryError>), HistoryError> {
        let mut replay = self.begin(Time::MAX)?;
        if let Some(point) = point.filter(|point| point.index >= replay.index) {
            replay.keeps_history = false;
            let damage = self.advance(&mut replay, Some(point.index), |_| {})?;
            if replay.index < point.index {
                let damage = damage.unwrap_or(HistoryError::LogMissing { after: replay.index });
                return Ok((replay, Some(damage)));
            }
            check_digest(&replay, &point.digest)?;
        }
        let damage = self.advance(&mut replay, None, |_| {})?;
        Ok((replay, damage))
    }

    /// Fails unless a restore would succeed without a loss, and would include `point`.
    pub fn verify(&self, point: &BackupPoint) -> Result<Replay, HistoryError> {
        let (replay, damage) = self.rebuild(Some(point))?;
        // A newer full backup that the replay has skipped is damaged. Restores will fail once the older one is pruned.
        let newest = self.files.iter().rfind(|file| file.is_full() && file.last > replay.backup.applied);
        let damage = damage.or(newest.map(|file| damaged(&file.path(&self.cluster), BackupError::Content)));
        damage.map_or(Ok(replay), Err)
    }

    /// Loads the newest intact full backup that is not later than `moment`.
    pub fn begin(&self, moment: Time) -> Result<Replay, HistoryError> {
        let mut first_damage = None;
        for file in self.files.iter().rev().filter(|file| file.is_full() && file.at <= moment) {
            match self.load(file, true) {
                Err(damage) if damage.is_damage() => drop(first_damage.get_or_insert(damage)),
                loaded => return loaded,
            }
        }
        let oldest = self.files.iter().find(|file| file.is_full()).map(|file| file.at);
        let missing = oldest.map_or(MissingBackup::Any, MissingBackup::Before);
        Err(first_damage.unwrap_or_else(|| self.archive.lacks_backup(missing)))
    }

    /// Loads the first intact full backup after the entry `index`, if there is one.
    pub fn begin_after(&self, index: u64) -> Result<Option<Replay>, HistoryError> {
        let later = self.files.iter().filter(|file| file.is_full() && file.last > index);
        let mut loaded = later.map(|file| self.load(file, false));
        loaded.find(|result| !result.as_ref().is_err_and(HistoryError::is_damage)).transpose()
    }

    /// Applies the log up to the index `through`, or to its end, and calls `observe` after each command. If later entries
    /// cannot be reached, stops before the damage and returns it.
    pub fn advance(
        &self,
        replay: &mut Replay,
        through: Option<u64>,
        mut observe: impl FnMut(&State),
    ) -> Result<Option<HistoryError>, HistoryError> {
        let (runtime, mut usable) = (Handle::current(), self.files.clone());
        let mut damage = None;
        'plan: loop {
            let downloads = stream::iter(plan(&usable, replay.index, through)).map(|file| {
                let (archive, name) = (Arc::clone(&self.archive), file.path(&self.cluster));
                runtime.spawn(async move { (file, archive.get(&name).await) })
            });
            let mut downloads = downloads.buffered(CONCURRENT_DOWNLOADS);
            while let Some(download) = runtime.block_on(downloads.next()) {
                let (file, bytes) =
                    download.map_err(|error| self.archive.storage_error(&io::Error::other(error)))?;
                let (info, commands) = match self.decode_log(file, bytes?) {
                    Err(error) if error.is_damage() => {
                        // An overlapping file may have the same entries.
                        usable.retain(|other| *other != file);
                        damage = Some(error);
                        continue 'plan;
                    }
                    decoded => decoded?,
                };
                let after = replay.index;
                for (index, command) in commands.iter().filter(|(index, _)| *index > after) {
                    if through.is_some_and(|last| *index > last) {
                        break;
                    }
                    replay.apply(*index, command);
                    observe(&replay.state);
                }
                if let Some(last) = through.filter(|last| *last < file.last) {
                    replay.index = last;
                    return Ok(None);
                }
                replay.index = file.last;
                check_digest(replay, &info.digest)?;
            }
            break;
        }
        let has_more = through != Some(replay.index) && self.last_index() > replay.index;
        Ok(has_more.then(|| damage.unwrap_or(HistoryError::LogMissing { after: replay.index })))
    }

    /// The last entry that the archive claims to have.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.files.iter().map(|file| file.last).fold(self.head, u64::max)
    }

    fn load(&self, file: &BackupFile, keeps_history: bool) -> Result<Replay, HistoryError> {
        let name = file.path(&self.cluster);
        // If the runtime shuts down, a spawned request is cancelled, whereas one that is polled here would panic.
        let (runtime, archive, path) = (Handle::current(), Arc::clone(&self.archive), name.clone());
        let bytes = runtime.block_on(runtime.spawn(async move { archive.get(&path).await }));
        let bytes = bytes.map_err(|error| self.archive.storage_error(&io::Error::other(error)))??;
        let (backup, rows) = open(&name, bytes, &self.roots)?;
        let (mut audit, mut ledger, mut count) = (Vec::new(), Vec::new(), 0);
        let rows = rows.map(|row| {
            let row = row.map_err(|error| damaged(&name, error))?;
            let value = if keeps_history { row.value.as_deref() } else { None };
            count += 1;
            match row.table {
                AuditRecord::TAG => audit.extend(value.and_then(AuditRecord::from_bytes)),
                LedgerEntry::BACKUP_TAG => ledger.extend(value.and_then(LedgerEntry::decode)),
                _ => {}
            }
            Ok(row)
        });
        let state = State::load::<HistoryError>(rows)?;
        if (count, file.last, file.timeline) != (backup.records, backup.applied, state.timeline_id())
            || state.digest().to_bytes() != backup.digest
        {
            return Err(damaged(&name, BackupError::Content));
        }
        Ok(Replay { state, index: file.last, backup, audit, ledger, keeps_history })
    }

    fn decode_log(
        &self,
        file: BackupFile,
        bytes: Vec<u8>,
    ) -> Result<(BackupInfo, Vec<(u64, StampedCommand)>), HistoryError> {
        let name = file.path(&self.cluster);
        let (info, rows) = open(&name, bytes, &self.roots)?;
        if (info.applied, &info.cluster) != (file.last, &self.cluster) {
            return Err(damaged(&name, BackupError::Content));
        }
        let decode = |row: Result<RowRecord, BackupError>| {
            let row = row.map_err(|error| damaged(&name, error))?;
            let (COMMAND_TAG, Ok(index), Some(command)) = (row.table, row.key.try_into(), row.value) else {
                return Err(damaged(&name, BackupError::Content));
            };
            // The file is authentic, so this is not damage: a newer build has written it.
            let command = StampedCommand::decode(&command).map_err(HistoryError::NewerCommand)?;
            Ok((u64::from_be_bytes(index), command))
        };
        Ok((info, rows.map(decode).collect::<Result<_, _>>()?))
    }
}

/// Returns the timeline that was written last. A timeline's id is the time at which it began. Fails if another one was
/// written after that time and is not superseded, as earlier releases allowed: only the operator knows which is in use.
fn current_timeline(files: &[BackupFile], superseded: &BTreeSet<u64>) -> Result<Option<u64>, HistoryError> {
    let active = || files.iter().filter(|file| !superseded.contains(&file.timeline));
    let Some(latest) = active().max_by_key(|file| (file.at, file.timeline)) else {
        // The successor was lost before its first full backup, and so before it could rotate anything.
        return Ok(files.last().map(|file| file.timeline));
    };
    let competing = active().filter(|file| file.timeline != latest.timeline && file.at.0 > latest.timeline);
    match competing.max_by_key(|file| file.at) {
        Some(other) => Err(HistoryError::CompetingTimelines {
            latest: latest.timeline,
            other: other.timeline,
            other_until: other.at,
        }),
        None => Ok(Some(latest.timeline)),
    }
}

/// The log files that lead furthest from the entry `index`, until one includes `through`. `files` must be in order.
pub(super) fn plan(files: &[BackupFile], mut index: u64, through: Option<u64>) -> Vec<BackupFile> {
    let (mut planned, mut logs) = (Vec::new(), files.iter().filter(|file| !file.is_full()).peekable());
    while through.is_none_or(|last| index < last) {
        let continuing = std::iter::from_fn(|| logs.next_if(|file| file.after <= index));
        let Some(next) = continuing.max_by_key(|file| file.last).filter(|file| file.last > index) else {
            break;
        };
        index = next.last;
        planned.push(*next);
    }
    planned
}

fn open(
    name: &str,
    bytes: Vec<u8>,
    roots: &[Arc<RootKey>],
) -> Result<(BackupInfo, impl Iterator<Item = Result<RowRecord, BackupError>> + use<>), HistoryError> {
    let reader = BackupReader::from_bytes(bytes).map_err(|error| damaged(name, error))?;
    let id = reader.root_key().ok_or_else(|| damaged(name, BackupError::Header))?;
    let root = roots.iter().find(|root| root.id() == id);
    let root = root.ok_or_else(|| HistoryError::OtherRootKey { name: name.to_owned(), id })?;
    Ok((reader.info().clone(), reader.rows(root).map_err(|error| damaged(name, error))?))
}

fn check_digest(replay: &Replay, digest: &[u8; 32]) -> Result<(), HistoryError> {
    let is_equal = replay.state.digest().to_bytes() == *digest;
    if is_equal { Ok(()) } else { Err(HistoryError::Diverged { index: replay.index }) }
}

fn damaged(name: &str, error: BackupError) -> HistoryError {
    HistoryError::Damaged { name: name.to_owned(), reason: io::Error::other(error) }
}
