//! Connects a running node's log and keys to its archive.

use std::{fs::File, io, path::PathBuf, sync::Arc, time::Duration};

use archive::{
    Archive, HistoryError,
    backup::{ArchivePosition, BackupListing, check_upload_is_included},
};
use cluster::{Cluster, CommittedLog, LoggedCommand};
use futures::future::BoxFuture;
use history::{ChainEntry, SegmentLog};
use model::{State, command::Tick, level::Level, name::NodeId, time::Time};
use node::{consensus::fence::OutdatedCopyFence, keys::Keyring};
use tokio::{sync::Mutex, task::spawn_blocking, time::Instant};
use workers::{RootKey, backup::BackupInfo};

use super::BackupArchive;

/// How often the leader looks for missing files, which is much cheaper than a verification.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(30 * 60);

pub struct NodeArchive {
    pub(super) node: NodeId,
    pub(super) cluster: Cluster,
    pub(super) archive: Arc<Archive>,
    keys: Arc<Keyring>,
    pub(super) fence: OutdatedCopyFence,
    pub(super) data_dir: PathBuf,
    /// `None` until this node has checked that the cluster may write, and after a failure.
    session: Mutex<Option<WriterSession>>,
}

/// What this node knows about the archive while it is the only one that writes there.
struct WriterSession {
    term: u64,
    /// The newest upload.
    head: Option<BackupInfo>,
    /// See [`ArchivePosition::is_older_copy`]. The log continues after the next full backup.
    is_older_copy: bool,
    /// The entries of the last log file that this node has stored.
    last_log: Option<(u64, u64)>,
    /// See [`Archive::lock_as_writer`].
    lock: Option<io::Result<File>>,
    next_heartbeat: Instant,
    next_file_check: Instant,
}

impl NodeArchive {
    #[must_use]
    pub fn new(
        node: NodeId,
        cluster: Cluster,
        archive: Arc<Archive>,
        keys: Arc<Keyring>,
        fence: OutdatedCopyFence,
        data_dir: PathBuf,
    ) -> Self {
        Self { node, cluster, archive, keys, fence, data_dir, session: Mutex::new(None) }
    }

    /// Stops the node if a restored cluster has taken the archive over.
    pub(super) async fn read_position(&self) -> Result<ArchivePosition, HistoryError> {
        let state = self.cluster.local_state();
        let mut position = self.archive.read_position(&state, &self.keys.root_keys(&state)).await;
        // The files in `writers/` that show a takeover may have expired.
        if matches!(position, Ok(_) | Err(HistoryError::OtherWriter))
            && !state.is_observing()
            && let Some(at) = self.find_later_restore(&state).await?
        {
            position = Err(HistoryError::Superseded { at });
        }
        self.stop_if_superseded(position)
    }

    /// The time of a later restore whose backups are in the archive. One of them is loaded, because file
    /// names are not authenticated. An earlier writer does not count: this cluster must run in order to take
    /// the archive over from it. Nor does a backup below feature level 6, because a trial restore of an
    /// earlier release wrote to the archive without a takeover.
    async fn find_later_restore(&self, state: &State) -> Result<Option<Time>, HistoryError> {
        let (archive, roots) = (Arc::clone(&self.archive), self.keys.root_keys(state));
        let Some(listing) = BackupListing::read_later(archive, state, roots).await? else { return Ok(None) };
        let began_at = Time(listing.timeline());
        match spawn_blocking(move || listing.begin(Time::MAX)).await.map_err(|error| self.failure(&error))? {
            Ok(backup) => Ok((backup.state.level() >= Level::SIXTH).then_some(began_at)),
            Err(error @ HistoryError::Storage { .. }) => Err(error),
            // Write access to the archive must not be enough to stop the cluster.
            Err(_) => Ok(None),
        }
    }

    /// After a rollback of the cluster's disks, the archive has the only copy of later changes. The node must then stop,
    /// because it would accept revoked tokens, and an upload would mix two logs. Needs a quorum if this node is behind.
    pub(super) async fn check_not_rolled_back(&self, position: &ArchivePosition) -> Result<(), HistoryError> {
        let Some(upload) = &position.newest else { return Ok(()) };
        if self.check_includes(&upload.info).await.is_ok() {
            return Ok(());
        }
        // A leader that has just restarted may not have applied its whole log. Any new entry commits the earlier ones.
        let proposed = self.cluster.propose(self.node.to_string().into(), Tick {}.into()).await;
        drop(proposed.map_err(|error| self.failure(&error))?);
        // This node may not have applied everything that another leader has uploaded.
        self.cluster.read().await.map_err(|error| self.failure(&error))?;
        let checked = self.check_includes(&upload.info).await;
        // Write access to the archive must not be enough to stop the cluster.
        if upload.is_authentic
            && let Err(error @ HistoryError::RolledBack { .. }) = &checked
        {
            self.stop_node(error);
        }
        checked
    }

    async fn check_includes(&self, upload: &BackupInfo) -> Result<(), HistoryError> {
        let log = self.read_log(None).await?;
        check_upload_is_included(upload, &log.state, log.applied, &self.cluster.history()).await
    }

    fn stop_if_superseded<T>(&self, result: Result<T, HistoryError>) -> Result<T, HistoryError> {
        result.inspect_err(|error| {
            if matches!(error, HistoryError::Superseded { .. }) {
                self.stop_node(error);
            }
        })
    }

    /// Checks the archive once in each term, because another leader may have written to it, or to another one.
    async fn open_session<'a>(
        &self,
        slot: &'a mut Option<WriterSession>,
    ) -> Result<&'a mut WriterSession, HistoryError> {
        let term = self.cluster.watch().borrow().term;
        if let Some(session) = slot.take().filter(|session| session.term == term) {
            return Ok(slot.insert(session));
        }
        let position = self.read_position().await?;
        self.check_not_rolled_back(&position).await?;
        Ok(slot.insert(WriterSession {
            term,
            head: position.newest.map(|upload| upload.info),
            is_older_copy: position.is_older_copy,
            last_log: None,
            lock: None,
            next_heartbeat: Instant::now(),
            next_file_check: Instant::now() + FILE_CHECK_INTERVAL,
        }))
    }

    /// Rewrites the head file if there was an upload or a heartbeat is due.
    async fn finish_write(
        &self,
        state: &State,
        slot: &mut Option<WriterSession>,
        upload: Result<Option<BackupInfo>, HistoryError>,
    ) -> Result<(), HistoryError> {
        let written = match (slot.as_mut(), upload) {
            (Some(session), Ok(upload)) => self.write_head(state, session, upload).await,
            (_, upload) => upload.map(drop),
        };
        // Anything may have happened to an archive while it was unreachable.
        if matches!(written, Err(HistoryError::Storage { .. })) {
            *slot = None;
        }
        self.stop_if_superseded(written)
    }

    async fn write_head(
        &self,
        state: &State,
        session: &mut WriterSession,
        upload: Option<BackupInfo>,
    ) -> Result<(), HistoryError> {
        if upload.is_none() && Instant::now() < session.next_heartbeat {
            return Ok(());
        }
        session.head = session.head.take().into_iter().chain(upload).max_by_key(|info| info.applied);
        let Some(head) = &session.head else { return Ok(()) };
        session.next_heartbeat = Instant::now() + self.archive.heartbeat_interval();
        self.archive.write_head(state, head, &self.keys.root_keys(state)).await?;
        // The backup goes on without the lock, because rotations wait for it.
        if !matches!(session.lock, Some(Ok(_))) {
            let lock = self.archive.lock_as_writer(state).await?;
            if let (None, Some(Err(error))) = (&session.lock, &lock) {
                tracing::warn!(
                    %error,
                    "failed to take the writer's lock in the archive, and will retry; until then, a restore may take this \
                     cluster for stopped while it has only stalled"
                );
            }
            session.lock = lock;
        }
        Ok(())
    }

    async fn check_files_if_due(
        &self,
        state: &State,
        session: &mut WriterSession,
    ) -> Result<(), HistoryError> {
        if Instant::now() < session.next_file_check {
            return Ok(());
        }
        session.next_file_check = Instant::now() + FILE_CHECK_INTERVAL;
        self.archive.check_recorded_files(state).await
    }

    /// The key that wraps the data keys, because a restore needs that one too.
    fn root_key(&self, state: &State) -> Result<Arc<RootKey>, HistoryError> {
        self.keys
            .root_keys(state)
            .into_iter()
            .next()
            .ok_or_else(|| self.failure(&"this node has no root key"))
    }

    pub(super) fn failure(&self, reason: &dyn std::fmt::Display) -> HistoryError {
        HistoryError::Storage { archive: self.archive.location().to_owned(), reason: reason.to_string() }
    }
}

impl WriterSession {
    const fn check_continues_log(&self) -> Result<(), HistoryError> {
        if self.is_older_copy { Err(HistoryError::OlderCopy) } else { Ok(()) }
    }
}

impl BackupArchive for NodeArchive {
    fn read_log(&self, after: Option<u64>) -> BoxFuture<'_, Result<CommittedLog, HistoryError>> {
        let cluster = self.cluster.clone();
        Box::pin(async move {
            let read = spawn_blocking(move || {
                cluster.committed_log(after).or_else(|error| {
                    tracing::warn!(%error, "failed to read the log; taking a full backup instead");
                    cluster.committed_log(None)
                })
            });
            read.await.map_err(|error| self.failure(&error))?.map_err(|error| self.failure(&error))
        })
    }

    fn store_log<'a>(
        &'a self,
        state: &'a State,
        entries: (u64, u64),
        commands: Vec<LoggedCommand>,
    ) -> BoxFuture<'a, Result<u64, HistoryError>> {
        Box::pin(async move {
            let (mut slot, mut bytes) = (self.session.lock().await, 0);
            let session = self.open_session(&mut slot).await?;
            let upload = async {
                session.check_continues_log()?;
                self.archive.check_full_backup(state).await?;
                if let Some(previous) = session.last_log {
                    self.archive.check_last_log(state, previous).await?;
                }
                bytes = self.archive.store_log(state, entries, commands, self.root_key(state)?).await?;
                session.last_log = Some(entries);
                // A busy cluster sends no heartbeats.
                self.check_files_if_due(state, session).await?;
                Ok(Some(BackupInfo::of(state, entries.1, 0)))
            };
            let upload = upload.await;
            self.finish_write(state, &mut slot, upload).await.map(|()| bytes)
        })
    }

    fn store_full(&self, state: Arc<State>, applied: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            self.open_session(&mut *self.session.lock().await).await?;
            // The session is unlocked during this upload, so that log files can be stored meanwhile.
            let (history, root) = (self.cluster.history(), self.root_key(&state)?);
            warn_of_missing_entries(&history.audit, &state);
            warn_of_missing_entries(&history.ledger, &state);
            let stored = self.archive.store_full(Arc::clone(&state), applied, &history, root).await;
            let mut slot = self.session.lock().await;
            let session = self.open_session(&mut slot).await?;
            if stored.is_ok() {
                session.is_older_copy = false;
            }
            self.finish_write(&state, &mut slot, stored.map(|()| Some(BackupInfo::of(&state, applied, 0))))
                .await
        })
    }

    fn send_heartbeat<'a>(&'a self, state: &'a State) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(async move {
            let mut slot = self.session.lock().await;
            let session = self.open_session(&mut slot).await?;
            let mut checked = session.check_continues_log();
            if checked.is_ok() {
                checked = self.check_files_if_due(state, session).await;
            }
            self.finish_write(state, &mut slot, checked.map(|()| None)).await
        })
    }

    fn record_end<'a>(&'a self, state: &'a State, applied: u64) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(async move {
            let mut slot = self.session.lock().await;
            let has_backup = self.open_session(&mut slot).await?.head.is_some();
            self.finish_write(state, &mut slot, Ok(has_backup.then(|| BackupInfo::of(state, applied, 0))))
                .await
        })
    }

    fn verify_and_prune(&self, state: Arc<State>, cutoff: Time) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            let Some(point) = state.backup_progress().map(|progress| progress.archived) else {
                return Ok(());
            };
            self.open_session(&mut *self.session.lock().await).await?.check_continues_log()?;
            self.archive.check_full_backup(&state).await?;
            let (archive, roots) = (Arc::clone(&self.archive), self.keys.root_keys(&state));
            let listing = BackupListing::read(archive, state.cluster_name(), roots).await?;
            // A restored cluster that has archived nothing yet may prune its predecessor's timeline, to make room.
            let timeline = listing.timeline();
            if timeline != state.timeline_id() && point.index > 0 {
                return Err(HistoryError::OtherWriter);
            }
            spawn_blocking(move || listing.verify(&point).map(drop))
                .await
                .map_err(|error| self.failure(&error))??;
            self.archive.prune_backups(&state, timeline, cutoff).await
        })
    }
}

/// A full backup does not wait for these entries, because they may be on a node that never returns, and
/// rotations may be waiting for the backup. The state that it holds is complete without them.
fn warn_of_missing_entries<E: ChainEntry>(log: &SegmentLog<E>, state: &State) {
    let archived = state.archive_progress(E::KIND).head.sequence;
    let gaps = log.missing(state.chain_head(E::KIND).sequence);
    if let Some(gap) = gaps.iter().find(|gap| *gap.end() > archived) {
        tracing::warn!(
            from = gap.start(),
            to = gap.end(),
            "the full backup lacks entries of the {} that this node is still fetching",
            E::KIND
        );
    }
}
