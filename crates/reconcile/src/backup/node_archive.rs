//! Connects a running node's log and keys to its archive.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use archive::{
    Archive, HistoryError,
    backup::{BackupListing, check_upload_is_included},
};
use cluster::{Cluster, CommittedLog, LoggedCommand};
use futures::future::BoxFuture;
use model::{State, command::Tick, name::NodeId, time::Time};
use node::keys::Keyring;
use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
};
use workers::{RootKey, backup::BackupInfo};

use super::BackupArchive;

pub struct NodeArchive {
    node: NodeId,
    cluster: Cluster,
    archive: Arc<Archive>,
    keys: Arc<Keyring>,
    /// Set to the reason why the node must stop.
    stop_reason: watch::Sender<Option<String>>,
    continues_archive: AtomicBool,
    /// The entries of the last log file that this node has stored.
    last_log: Mutex<Option<(u64, u64)>>,
}

impl NodeArchive {
    #[must_use]
    pub fn new(
        node: NodeId,
        cluster: Cluster,
        archive: Arc<Archive>,
        keys: Arc<Keyring>,
        stop_reason: watch::Sender<Option<String>>,
    ) -> Self {
        Self {
            node,
            cluster,
            archive,
            keys,
            stop_reason,
            continues_archive: AtomicBool::new(false),
            last_log: Mutex::new(None),
        }
    }

    /// After a rollback of the cluster's disks, the archive has the only copy of later changes. The node must then stop,
    /// because it would accept revoked tokens, and an upload would mix two logs.
    pub async fn check_not_rolled_back(&self, state: &State) -> Result<(), HistoryError> {
        let root = self.root_key(state)?;
        let Some((upload, is_authentic)) = self.archive.last_unrecorded_upload(state, &root).await? else {
            return Ok(());
        };
        if self.check_includes(&upload).await.is_ok() {
            return Ok(());
        }
        // A leader that has just restarted may not have applied its whole log. Any new entry commits the earlier ones.
        let proposed = self.cluster.propose(self.node.to_string().into(), Tick {}.into()).await;
        drop(proposed.map_err(|error| self.failure(&error))?);
        let checked = self.check_includes(&upload).await;
        // Write access to the archive must not be enough to stop the cluster.
        if is_authentic && let Err(error @ HistoryError::RolledBack { .. }) = &checked {
            self.stop_reason.send_replace(Some(error.to_string()));
        }
        checked
    }

    async fn check_includes(&self, upload: &BackupInfo) -> Result<(), HistoryError> {
        // This node may not have applied everything that another leader has uploaded.
        self.cluster.read().await.map_err(|error| self.failure(&error))?;
        let log = self.read_log(None).await?;
        check_upload_is_included(upload, &log.state, log.applied, &self.cluster.history()).await
    }

    /// Disks are replaced while a node is stopped, so the check has to pass only once.
    async fn check_before_upload(&self, state: &State) -> Result<(), HistoryError> {
        if !self.continues_archive.load(Ordering::Relaxed) {
            self.check_not_rolled_back(state).await?;
            self.continues_archive.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The key that wraps the data keys, because a restore needs that one too.
    fn root_key(&self, state: &State) -> Result<Arc<RootKey>, HistoryError> {
        self.keys
            .root_keys(state)
            .into_iter()
            .next()
            .ok_or_else(|| self.failure(&"this node has no root key"))
    }

    fn failure(&self, reason: &dyn std::fmt::Display) -> HistoryError {
        HistoryError::Storage { archive: self.archive.location().to_owned(), reason: reason.to_string() }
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
            self.check_before_upload(state).await?;
            self.archive.check_full_backup(state).await?;
            let mut last_log = self.last_log.lock().await;
            if let Some(previous) = *last_log {
                self.archive.check_last_log(state, previous).await?;
            }
            let bytes = self.archive.store_log(state, entries, commands, self.root_key(state)?).await?;
            *last_log = Some(entries);
            Ok(bytes)
        })
    }

    fn store_full(&self, state: Arc<State>, applied: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            self.check_before_upload(&state).await?;
            let root = self.root_key(&state)?;
            self.archive.store_full(state, applied, &self.cluster.history(), root).await
        })
    }

    fn verify_and_prune(&self, state: Arc<State>, cutoff: Time) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            let Some(point) = state.backup_progress().map(|progress| progress.archived) else {
                return Ok(());
            };
            self.archive.check_full_backup(&state).await?;
            let (archive, roots) = (Arc::clone(&self.archive), self.keys.root_keys(&state));
            let (cluster, timeline) = (state.cluster_name(), Some(state.timeline()));
            let verify =
                move || BackupListing::read(archive, cluster, timeline, roots)?.verify(&point).map(drop);
            spawn_blocking(verify).await.map_err(|error| self.failure(&error))??;
            self.archive.prune_backups(&state, cutoff).await
        })
    }
}
