//! The continuous backup: full backups, and the log of the commands in between. Both use the encrypted backup format.
//!
//! The header of each file has the digest of the state that it leads to, which includes the heads of the audit log and the
//! ledger. A replay therefore notices a file that was changed, left out, or taken from another cluster. Files may overlap,
//! because a new leader continues from the last upload that was recorded.

mod names;
mod replay;
#[cfg(test)]
mod tests;
mod writer;

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use history::{ArchivedSegment, ChainEntry, History, SegmentLog};
use model::{State, audit::AuditRecord, ledger::LedgerEntry, table::RowRecord, time::Time};
use names::{BackupFile, FULL_DIR, LOG_DIR};
pub use replay::{BackupListing, Replay, find_clusters};
use workers::{
    RootKey,
    backup::{self, BackupInfo, BackupReader},
};

pub use writer::{ArchivePosition, UploadHeader};

use crate::{Archive, HistoryError, MissingBackup, run_blocking, with_log};

/// The table number of a command in a log file. Its key is the index of its entry.
const COMMAND_TAG: u8 = 255;

impl Archive {
    /// Stores the commands of the entries after `after`, which lead to `state` at the entry `applied`. Returns the file's size.
    pub async fn store_log(
        &self,
        state: &State,
        (after, applied): (u64, u64),
        commands: Vec<(u64, Bytes)>,
        root: Arc<RootKey>,
    ) -> Result<u64, HistoryError> {
        let info = BackupInfo::of(state, applied, commands.len() as u64);
        let file = BackupFile { timeline: state.timeline_id(), after, last: applied, at: state.now() };
        let rows = commands.into_iter().map(|(index, command)| RowRecord {
            table: COMMAND_TAG,
            key: index.to_be_bytes().to_vec(),
            value: Some(command.to_vec()),
        });
        let bytes = self.encode(move || backup::encode(info, &root, rows)).await?;
        let size = bytes.len() as u64;
        self.put(state, LOG_DIR, &file.name(), bytes).await.map(|()| size)
    }

    /// Stores the state, and those entries of its history that are not archived yet.
    pub async fn store_full(
        &self,
        state: Arc<State>,
        applied: u64,
        history: &History,
        root: Arc<RootKey>,
    ) -> Result<(), HistoryError> {
        let audit = unarchived(&history.audit, &state).await?;
        let ledger = unarchived(&history.ledger, &state).await?;
        let info =
            BackupInfo::of(&state, applied, state.count_records() + (audit.len() + ledger.len()) as u64);
        let source = Arc::clone(&state);
        let encode = move || {
            let ledger = ledger.iter().map(|entry| RowRecord {
                table: LedgerEntry::BACKUP_TAG,
                key: Vec::new(),
                value: Some(entry.encode()),
            });
            backup::encode(
                info,
                &root,
                source.records().chain(audit.iter().map(AuditRecord::to_row)).chain(ledger),
            )
        };
        let name = BackupFile::full(state.timeline_id(), applied, state.now()).name();
        self.put(&state, FULL_DIR, &name, self.encode(encode).await?).await
    }

    /// Fails if the full backup that `state` names is gone.
    pub async fn check_full_backup(&self, state: &State) -> Result<(), HistoryError> {
        let Some(full) = state.backup_progress().and_then(|progress| progress.full) else { return Ok(()) };
        self.check_mounted(state).await?;
        let name = BackupFile::full(state.timeline_id(), full.index, full.at).name();
        let exists = self.contains(&format!("{}/{FULL_DIR}/{name}", state.cluster_name())).await?;
        if exists { Ok(()) } else { Err(self.lacks_backup(MissingBackup::Named(name))) }
    }

    /// Fails if one of the files that `state` has recorded since its full backup is gone. Only the names are checked.
    pub async fn check_recorded_files(&self, state: &State) -> Result<(), HistoryError> {
        let Some(progress) = state.backup_progress() else { return Ok(()) };
        let Some(full) = progress.full.filter(|full| full.index < progress.archived.index) else {
            return Ok(());
        };
        self.check_full_backup(state).await?;
        let (cluster, timeline) = (state.cluster_name(), state.timeline_id());
        // The first log file may begin before the full backup, so the listing begins two backups earlier.
        let fulls = self.list_files(&cluster, FULL_DIR).await?;
        let earlier = fulls.iter().filter(|file| file.timeline == timeline && file.last < full.index);
        let files =
            self.list_log_from(&cluster, timeline, earlier.rev().nth(1).map_or(0, |file| file.last)).await?;
        let after = replay::plan(&files, full.index, None).last().map_or(full.index, |file| file.last);
        if after >= progress.archived.index { Ok(()) } else { Err(HistoryError::LogMissing { after }) }
    }

    /// Fails if the log file with these entries is gone. It is checked only if it is the last upload that `state` has
    /// recorded, and no full backup has replaced it.
    pub async fn check_last_log(&self, state: &State, (after, last): (u64, u64)) -> Result<(), HistoryError> {
        let Some(progress) = state.backup_progress() else { return Ok(()) };
        if progress.archived.index != last || progress.full.is_none_or(|full| full.index >= last) {
            return Ok(());
        }
        let file = BackupFile { timeline: state.timeline_id(), after, last, at: progress.archived.at };
        let exists = self.contains(&file.path(&state.cluster_name())).await?;
        if exists { Ok(()) } else { Err(HistoryError::LogMissing { after }) }
    }

    /// The header of the last intact file that leads beyond the uploads that `state` has recorded. Fails if a later file is
    /// damaged and may hide a rollback.
    async fn last_unrecorded_upload(
        &self,
        state: &State,
        roots: &[Arc<RootKey>],
    ) -> Result<Option<UploadHeader>, HistoryError> {
        let (cluster, timeline) = (state.cluster_name(), state.timeline_id());
        let recorded = state.backup_progress().map_or(0, |progress| progress.archived.index);
        let mut files = self.list_files(&cluster, FULL_DIR).await?;
        files.extend(self.list_log_from(&cluster, timeline, recorded).await?);
        files.retain(|file| file.timeline == timeline && file.last > recorded);
        files.sort_by_key(|file| Reverse(file.last));
        let mut damaged = None;
        for file in files {
            let (bytes, roots) = (self.get(&file.path(&cluster)).await?, roots.to_vec());
            let header = run_blocking(move || {
                let Ok(reader) = BackupReader::from_bytes(bytes) else { return Ok(None) };
                let (info, id) = (reader.info().clone(), reader.root_key());
                let root = roots.iter().find(|root| Some(root.id()) == id);
                let first_chunk = root.and_then(|root| reader.chunks(root).ok()?.next());
                Ok(Some(UploadHeader { info, is_authentic: matches!(first_chunk, Some(Ok(_))) }))
            });
            let Some(upload) = header.await.map_err(|error| self.storage_error(&error))? else {
                damaged = Some(file.path(&cluster));
                continue;
            };
            // A damaged later file does not matter if this one already shows that the cluster was rolled back.
            if damaged.is_none() || upload.info.ledger.sequence > state.ledger_head().sequence {
                return Ok(Some(upload));
            }
            break;
        }
        let Some(name) = damaged else { return Ok(None) };
        let reason = "it may have changes that this cluster lacks; unless the cluster's disks were rolled back, move it \
                      out of the archive";
        Err(HistoryError::Damaged { name, reason: std::io::Error::other(reason) })
    }

    /// Deletes what no restore to `cutoff` or a later moment needs. `timeline` is the one that a restore would use.
    /// Also renews the records of takeovers, even if the deletion fails, so that the storage does not expire them.
    pub async fn prune_backups(
        &self,
        state: &State,
        timeline: u64,
        cutoff: Time,
    ) -> Result<(), HistoryError> {
        let cluster = state.cluster_name();
        let files = self.list_backup_files(&cluster).await?;
        // For each timeline that is still needed, the last full backup before the cutoff.
        let recent = files.iter().filter(|file| file.at > cutoff).map(|file| file.timeline);
        let mut needed: BTreeMap<u64, Option<u64>> = recent.chain([timeline]).map(|it| (it, None)).collect();
        for full in files.iter().filter(|file| file.is_full() && file.at <= cutoff) {
            needed.entry(full.timeline).and_modify(|oldest| *oldest = Some(full.last).max(*oldest));
        }
        let is_obsolete = |file: &&BackupFile| match needed.get(&file.timeline) {
            Some(Some(index)) => file.last < *index || file.last == *index && !file.is_full(),
            Some(None) => false,
            None => true,
        };
        let obsolete = files.iter().filter(is_obsolete).map(|file| file.path(&cluster)).collect();
        let deleted = self.delete(obsolete).await;
        let renewed = self.renew_takeovers(state).await;
        deleted.and(renewed)
    }

    /// The archived entries of the ledger that continue that of `state`.
    pub async fn ledger_after(&self, state: &State) -> Result<Vec<LedgerEntry>, HistoryError> {
        let (chain, mut head, mut entries) = (LedgerEntry::KIND, state.ledger_head(), Vec::new());
        let names =
            self.list_names(&format!("{}/{chain}", state.cluster_name(), chain = chain.as_str())).await?;
        let mut segments: Vec<_> =
            names.iter().filter_map(|name| ArchivedSegment::parse(name, chain)).collect();
        segments.sort_by_key(ArchivedSegment::first);
        for segment in segments {
            if !(segment.first()..=segment.last()).contains(&(head.sequence + 1)) {
                continue;
            }
            // A segment of a timeline that a restore has abandoned does not continue the chain.
            for entry in self.fetch::<LedgerEntry>(state, segment).await? {
                if entry.verify_after(head).is_ok() {
                    head = entry.head();
                    entries.push(entry);
                }
            }
        }
        Ok(entries)
    }

    /// The full backups and log files of a cluster, in order.
    async fn list_backup_files(&self, cluster: &str) -> Result<Vec<BackupFile>, HistoryError> {
        // In this order, a backup that is being written cannot appear to have a gap.
        let mut files = self.list_files(cluster, LOG_DIR).await?;
        files.extend(self.list_files(cluster, FULL_DIR).await?);
        files.sort();
        Ok(files)
    }

    async fn list_files(&self, cluster: &str, dir: &str) -> Result<Vec<BackupFile>, HistoryError> {
        self.parse_names(self.list_names(&format!("{cluster}/{dir}")).await?).await
    }

    /// The log files of a timeline that begin at the entry `after` or later, in order.
    async fn list_log_from(
        &self,
        cluster: &str,
        timeline: u64,
        after: u64,
    ) -> Result<Vec<BackupFile>, HistoryError> {
        let offset = BackupFile::name_prefix(timeline, after);
        let mut files =
            self.parse_names(self.list_names_after(&format!("{cluster}/{LOG_DIR}"), &offset).await?).await?;
        files.retain(|file| file.timeline == timeline);
        Ok(files)
    }

    /// Parses on a blocking thread, because there may be hundreds of thousands of names.
    async fn parse_names(&self, names: Vec<String>) -> Result<Vec<BackupFile>, HistoryError> {
        let parse = move || {
            let mut files = Vec::from_iter(names.iter().filter_map(|name| BackupFile::parse(name)));
            files.sort();
            Ok(files)
        };
        run_blocking(parse).await.map_err(|error| self.storage_error(&error))
    }

    async fn encode(
        &self,
        encode: impl FnOnce() -> Result<Vec<u8>, backup::BackupError> + Send + 'static,
    ) -> Result<Vec<u8>, HistoryError> {
        run_blocking(move || encode().map_err(std::io::Error::other))
            .await
            .map_err(|error| self.storage_error(&error))
    }

    fn lacks_backup(&self, missing: MissingBackup) -> HistoryError {
        HistoryError::NoBackup { archive: self.location().to_owned(), missing }
    }
}

/// Fails unless `upload` is part of the past of `state`, which includes the log up to `applied`.
pub async fn check_upload_is_included(
    upload: &BackupInfo,
    state: &State,
    applied: u64,
    history: &History,
) -> Result<(), HistoryError> {
    // A cluster that was rolled back uses the same indexes again, but its ledger remains different.
    let head = upload.ledger;
    let own = with_log(&history.ledger, move |log| log.read_range(head.sequence..=head.sequence)).await?;
    let is_included = upload.applied <= applied
        && head.sequence <= state.ledger_head().sequence
        && own.iter().all(|entry| entry.head() == head);
    if is_included { Ok(()) } else { Err(HistoryError::RolledBack { until: upload.created_at }) }
}

async fn unarchived<E: ChainEntry>(log: &Arc<SegmentLog<E>>, state: &State) -> Result<Vec<E>, HistoryError> {
    let sequences = state.archive_progress(E::KIND).head.sequence + 1..=state.chain_head(E::KIND).sequence;
    with_log(log, move |log| log.read_range(sequences)).await
}
