//! Connects a running node's log and keys to its archive.

use std::sync::Arc;

use archive::{Archive, HistoryError, backup::BackupListing};
use cluster::{Cluster, CommittedLog, LoggedCommand};
use futures::future::BoxFuture;
use model::{State, time::Time};
use node::keys::Keyring;
use tokio::task::spawn_blocking;
use workers::RootKey;

use super::BackupArchive;

pub struct NodeArchive {
    pub cluster: Cluster,
    pub archive: Arc<Archive>,
    pub keys: Arc<Keyring>,
}

impl NodeArchive {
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
        Box::pin(async move { self.archive.store_log(state, entries, commands, self.root_key(state)?).await })
    }

    fn store_full(&self, state: Arc<State>, applied: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            let root = self.root_key(&state)?;
            self.archive.store_full(state, applied, &self.cluster.history(), root).await
        })
    }

    fn check_full<'a>(&'a self, state: &'a State) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(self.archive.check_full_backup(state))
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
