//! Decides which copy of a cluster may write to the archive. Each restore begins a new copy, which is called a timeline.
//!
//! - The writer keeps the file `writers/TIMELINE.head` current. It describes the newest upload, so one request shows a node
//!   whether its disks are older than the archive. The writer also rewrites it when idle, to show that it is running.
//! - In a directory, the writer also holds a lock on `writers/TIMELINE.lock`. That shows a writer that is running but has
//!   stalled, for example on a slow disk. Where the storage has no locks, only the head file shows a running writer.
//! - A takeover creates `writers/TIMELINE.superseded` for every other timeline. These files are never changed or pruned.
//!   The writer stores them again regularly, so that a bucket's lifecycle rule does not expire them.
//! - The writer looks for that file after each upload and before it records the upload, so no rotation of a superseded
//!   cluster gets past its wait for the archive.
//! - The root key authenticates the head and `superseded` files, because access to the archive must not be enough to stop a cluster.

use std::{collections::BTreeSet, fs::File, io, sync::Arc, time::Duration};

use model::{State, level::Level, table::RowRecord, time::Time};
use workers::{
    RootKey,
    backup::{self, BackupInfo, BackupReader},
};

use super::names::FULL_DIR;
use crate::{Archive, HistoryError};

const WRITERS_DIR: &str = "writers";
const HEAD: &str = "head";
const SUPERSEDED: &str = "superseded";
const LOCK: &str = "lock";
/// An empty file whose modification time shows the storage's own clock.
const CLOCK_FILE: &str = "clock";
/// The table number of the only row in these files. Its key is the file's name, so that no other file can stand in for it.
const NAME_TAG: u8 = 254;
/// A takeover waits at most this long for a writer to become silent. If that would take longer, it fails and can be retried.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// Describes an upload.
#[derive(Clone, Debug)]
pub struct UploadHeader {
    pub info: BackupInfo,
    /// Whether one of the root keys authenticates the file.
    pub is_authentic: bool,
}

/// How an archive compares with a state.
#[derive(Clone, Debug)]
pub struct ArchivePosition {
    /// The newest upload. An archive without a head file shows it only if the state has not recorded it.
    pub newest: Option<UploadHeader>,
    /// Whether the archive ends before the uploads that the state has recorded, as a copy of it does.
    pub is_older_copy: bool,
}

impl Archive {
    /// How often an idle writer shows that it is running. Requests to a bucket cost money.
    #[must_use]
    pub const fn heartbeat_interval(&self) -> Duration {
        Duration::from_secs(if self.is_bucket() { 120 } else { 1 })
    }

    /// A writer that has been silent for this long counts as stopped.
    const fn silence_limit(&self) -> Duration {
        Duration::from_secs(if self.is_bucket() { 150 } else { 3 })
    }

    /// Fails unless the cluster of `state` is the writer. The number of requests does not depend on the number of log files.
    pub async fn read_position(
        &self,
        state: &State,
        roots: &[Arc<RootKey>],
    ) -> Result<ArchivePosition, HistoryError> {
        self.check_mounted(state).await?;
        self.check_not_superseded(state, roots).await?;
        let head = self.read_head(&state.cluster_name(), state.timeline_id(), roots).await?;
        self.check_no_successor(state, head.as_ref(), roots).await?;
        if head.is_none() {
            self.check_no_rival_was_confirmed(state, roots).await?;
            self.check_no_other_writer(state).await?;
        }
        // A leader of an earlier release may have uploaded without writing the head file.
        if head.is_none() || state.level() < Level::SIXTH {
            let newest = self.last_unrecorded_upload(state, roots).await?.or(head);
            return Ok(ArchivePosition { newest, is_older_copy: false });
        }
        let recorded = state.backup_progress().map_or(0, |progress| progress.archived.index);
        let is_older_copy = head.as_ref().is_some_and(|head| head.info.applied < recorded);
        Ok(ArchivePosition { newest: head, is_older_copy })
    }

    /// Records that the archive ends with `newest`, and that its writer is running. Fails if it has been superseded.
    pub async fn write_head(
        &self,
        state: &State,
        newest: &BackupInfo,
        roots: &[Arc<RootKey>],
    ) -> Result<(), HistoryError> {
        let name = file_name(state.timeline_id(), HEAD);
        let stored = self.put(state, WRITERS_DIR, &name, self.encode_named(&name, newest, roots)?).await;
        // A full archive must not hide a takeover.
        self.check_not_superseded(state, roots).await.and(stored)
    }

    /// Shows other copies of the cluster that this process is running, until the returned file is dropped. Returns
    /// `None` for a bucket. The inner error means that only the locking has failed.
    pub async fn lock_as_writer(&self, state: &State) -> Result<Option<io::Result<File>>, HistoryError> {
        self.lock_shared(state, WRITERS_DIR, &file_name(state.timeline_id(), LOCK)).await
    }

    /// Fails if another copy of the cluster is running, or has archived changes that the restored `state` lacks.
    pub async fn check_others_have_stopped(
        &self,
        state: &State,
        roots: &[Arc<RootKey>],
    ) -> Result<(), HistoryError> {
        self.check_mounted(state).await?;
        let cluster = state.cluster_name();
        // A complete restore from the archive must include every upload. After any other restore, the operator has
        // accepted an older state, so only the uploads since the restore count.
        let known_until = state.restoration().get(&0).map_or(Time(0), |restore| {
            if restore.is_from_archive && restore.accepted_loss.is_none() {
                restore.backup_at
            } else {
                restore.at
            }
        });
        for timeline in self.other_timelines(state).await? {
            let head = self.read_head(&cluster, timeline, roots).await?;
            let until = match &head {
                // That copy has taken the archive over, but has uploaded nothing.
                Some(head) if head.info.applied == 0 => Time(0),
                Some(head) => head.info.created_at,
                None => self.last_upload_time(&cluster, timeline).await?,
            };
            if until > known_until {
                return Err(HistoryError::LaterChanges { until });
            }
            if head.is_some() {
                self.wait_for_silence(state, timeline).await?;
            }
        }
        Ok(())
    }

    /// Makes the cluster of `state` the only writer. Of two copies that try at the same time, at most one succeeds.
    pub async fn take_over(
        &self,
        state: &State,
        roots: &[Arc<RootKey>],
        now: Time,
    ) -> Result<(), HistoryError> {
        self.check_not_superseded(state, roots).await?;
        let (cluster, info) = (state.cluster_name(), BackupInfo::of(state, 0, 0));
        // In a `superseded` file, the field `applied` holds the successor's timeline instead of a log index.
        let takeover = BackupInfo { created_at: now, ..BackupInfo::of(state, state.timeline_id(), 0) };
        for timeline in self.other_timelines(state).await? {
            let name = file_name(timeline, SUPERSEDED);
            if !self.create(state, WRITERS_DIR, &name, self.encode_named(&name, &takeover, roots)?).await? {
                return Err(HistoryError::ConcurrentTakeover);
            }
        }
        if self.read_head(&cluster, state.timeline_id(), roots).await?.is_none() {
            self.write_head(state, &info, roots).await?;
        }
        // Some storage ignores conditional writes, so check for a rival again. Both copies may then fail, and can retry.
        if !self.other_timelines(state).await?.is_empty() {
            self.delete(vec![file_path(&cluster, state.timeline_id(), HEAD)]).await?;
            return Err(HistoryError::ConcurrentTakeover);
        }
        Ok(())
    }

    /// Stores the `superseded` files of the other timelines again, which resets their age.
    pub(super) async fn renew_takeovers(&self, state: &State) -> Result<(), HistoryError> {
        let cluster = state.cluster_name();
        let [_, superseded] = self.list_writers(&cluster).await?;
        for timeline in superseded.into_iter().filter(|timeline| *timeline != state.timeline_id()) {
            if let Some(bytes) = self.get_if_exists(&file_path(&cluster, timeline, SUPERSEDED)).await? {
                self.put(state, WRITERS_DIR, &file_name(timeline, SUPERSEDED), bytes).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_head(
        &self,
        cluster: &str,
        timeline: u64,
        roots: &[Arc<RootKey>],
    ) -> Result<Option<UploadHeader>, HistoryError> {
        let bytes = self.get_if_exists(&file_path(cluster, timeline, HEAD)).await?;
        Ok(bytes.and_then(|bytes| decode_named(bytes, cluster, &file_name(timeline, HEAD), roots)))
    }

    /// The timelines that write to the archive, or once did.
    pub async fn used_timelines(&self, cluster: &str) -> Result<BTreeSet<u64>, HistoryError> {
        Ok(self.list_writers(cluster).await?.into_iter().flatten().collect())
    }

    /// The timelines that have a head file, and those that were superseded.
    pub(super) async fn list_writers(&self, cluster: &str) -> Result<[BTreeSet<u64>; 2], HistoryError> {
        let names = self.list_names(&format!("{cluster}/{WRITERS_DIR}")).await?;
        Ok([HEAD, SUPERSEDED].map(|extension| {
            names
                .iter()
                .filter_map(|name| name.strip_suffix(extension)?.strip_suffix('.')?.parse().ok())
                .collect()
        }))
    }

    async fn check_not_superseded(&self, state: &State, roots: &[Arc<RootKey>]) -> Result<(), HistoryError> {
        let (cluster, timeline) = (state.cluster_name(), state.timeline_id());
        let path = file_path(&cluster, timeline, SUPERSEDED);
        let Some(bytes) = self.get_if_exists(&path).await? else { return Ok(()) };
        match decode_named(bytes, &cluster, &file_name(timeline, SUPERSEDED), roots) {
            Some(UploadHeader { info, is_authentic: true }) => Err(HistoryError::Superseded { at: info.created_at }),
            Some(_) | None => Err(self.storage_error(&io::Error::other(format!(
                "`{path}` says that a restore has replaced this cluster, but the root key does not open it: stop this \
                 cluster if that is true, and otherwise delete the file"
            )))),
        }
    }

    /// Fails if a later restore has written its head file after this cluster's last upload. That shows the
    /// takeover even if a lifecycle rule has deleted the `superseded` file.
    async fn check_no_successor(
        &self,
        state: &State,
        own: Option<&UploadHeader>,
        roots: &[Arc<RootKey>],
    ) -> Result<(), HistoryError> {
        if state.is_observing() {
            return Ok(());
        }
        let cluster = state.cluster_name();
        let [mut later, superseded] = self.list_writers(&cluster).await?;
        later.retain(|timeline| *timeline > state.timeline_id() && !superseded.contains(timeline));
        for timeline in later {
            if let Some(UploadHeader { info, is_authentic: true }) =
                self.read_head(&cluster, timeline, roots).await?
                && own.is_none_or(|own| own.info.created_at < info.created_at)
            {
                return Err(HistoryError::Superseded { at: Time(timeline) });
            }
        }
        Ok(())
    }

    /// Fails if another copy has taken the archive over since this cluster was restored. An unconfirmed restore has no files
    /// in the archive, so that takeover has not marked it as superseded.
    async fn check_no_rival_was_confirmed(
        &self,
        state: &State,
        roots: &[Arc<RootKey>],
    ) -> Result<(), HistoryError> {
        let (cluster, own) = (state.cluster_name(), state.timeline_id());
        let [_, superseded] =
            if state.is_observing() { self.list_writers(&cluster).await? } else { return Ok(()) };
        for timeline in superseded {
            let bytes = self.get(&file_path(&cluster, timeline, SUPERSEDED)).await?;
            let takeover = decode_named(bytes, &cluster, &file_name(timeline, SUPERSEDED), roots);
            if let Some(UploadHeader { info, is_authentic: true }) = takeover
                && info.applied != own
                && info.created_at.0 > own
            {
                return Err(HistoryError::Superseded { at: info.created_at });
            }
        }
        Ok(())
    }

    /// For a cluster without a head file: it was restored without a takeover, or an earlier release has written the archive.
    async fn check_no_other_writer(&self, state: &State) -> Result<(), HistoryError> {
        let Some(newest_other) = self.other_timelines(state).await?.pop_last() else { return Ok(()) };
        // A timeline's id is the time at which it began.
        let written_until = state.backup_progress().map_or(0, |progress| progress.archived.at.0);
        if written_until > newest_other { Ok(()) } else { Err(HistoryError::OtherWriter) }
    }

    /// The other copies of the cluster that have written to the archive, and are not superseded.
    async fn other_timelines(&self, state: &State) -> Result<BTreeSet<u64>, HistoryError> {
        let cluster = state.cluster_name();
        let [mut timelines, superseded] = self.list_writers(&cluster).await?;
        timelines.extend(self.list_files(&cluster, FULL_DIR).await?.iter().map(|file| file.timeline));
        timelines.retain(|timeline| *timeline != state.timeline_id() && !superseded.contains(timeline));
        Ok(timelines)
    }

    async fn last_upload_time(&self, cluster: &str, timeline: u64) -> Result<Time, HistoryError> {
        let mut files = self.list_files(cluster, FULL_DIR).await?;
        let newest_full = files.iter().rfind(|file| file.timeline == timeline).map_or(0, |file| file.last);
        files.extend(self.list_log_from(cluster, timeline, newest_full).await?);
        let own = files.iter().filter(|file| file.timeline == timeline);
        Ok(own.map(|file| file.at).max().unwrap_or_default())
    }

    /// Fails unless the writer of `timeline` has stopped. Uses the storage's clock, because the hosts' clocks may be wrong.
    async fn wait_for_silence(&self, state: &State, timeline: u64) -> Result<(), HistoryError> {
        let cluster = state.cluster_name();
        let head = file_path(&cluster, timeline, HEAD);
        self.put(state, WRITERS_DIR, CLOCK_FILE, Vec::new()).await?;
        let now = self.modified_at(&format!("{cluster}/{WRITERS_DIR}/{CLOCK_FILE}")).await?;
        let written = self.modified_at(&head).await?;
        let silent_for = now.duration_since(written).unwrap_or_default();
        let remaining = self.silence_limit().saturating_sub(silent_for);
        if remaining > MAX_WAIT {
            return Err(HistoryError::RecentWrite { seconds_ago: silent_for.as_secs() });
        }
        tokio::time::sleep(remaining).await;
        let is_running = self.modified_at(&head).await? != written
            || self.is_locked(&file_path(&cluster, timeline, LOCK)).await?;
        if is_running { Err(HistoryError::StillWriting) } else { Ok(()) }
    }

    fn encode_named(
        &self,
        name: &str,
        info: &BackupInfo,
        roots: &[Arc<RootKey>],
    ) -> Result<Vec<u8>, HistoryError> {
        let row = RowRecord { table: NAME_TAG, key: name.as_bytes().to_vec(), value: None };
        let root = roots.first().ok_or_else(|| io::Error::other("this node has no root key"));
        let info = BackupInfo { records: 1, ..info.clone() };
        root.and_then(|root| backup::encode(info, root, std::iter::once(row)).map_err(io::Error::other))
            .map_err(|error| self.storage_error(&error))
    }
}

/// Returns `None` if the file is damaged.
fn decode_named(bytes: Vec<u8>, cluster: &str, name: &str, roots: &[Arc<RootKey>]) -> Option<UploadHeader> {
    let reader = BackupReader::from_bytes(bytes).ok()?;
    let (info, id) = (reader.info().clone(), reader.root_key());
    let root = roots.iter().find(|root| Some(root.id()) == id);
    let row = root.and_then(|root| reader.rows(root).ok()?.next()?.ok());
    let has_name = row.is_some_and(|row| row.table == NAME_TAG && row.key == name.as_bytes());
    Some(UploadHeader { is_authentic: has_name && info.cluster == cluster, info })
}

fn file_name(timeline: u64, extension: &str) -> String {
    format!("{timeline:013}.{extension}")
}

fn file_path(cluster: &str, timeline: u64, extension: &str) -> String {
    format!("{cluster}/{WRITERS_DIR}/{}", file_name(timeline, extension))
}
