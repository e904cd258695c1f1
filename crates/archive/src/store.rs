//! Stores, lists and fetches archived segments. They are named `CLUSTER/CHAIN/SEGMENT`, so clusters can share an archive.

use std::{fs, io, path::PathBuf};

use history::{ArchivedSegment, ChainEntry, files, segment, select_chain};
use model::{State, history::ChainKind};

use crate::{HistoryConfig, HistoryError, run_blocking, s3::S3Bucket};

/// The place to which old segments go.
pub struct Archive {
    /// As configured.
    location: String,
    storage: Storage,
}

enum Storage {
    Directory(PathBuf),
    S3(S3Bucket),
}

impl Archive {
    /// Returns the configured archive, if there is one. It is not contacted yet.
    pub fn from_config(config: &HistoryConfig) -> Result<Option<Self>, HistoryError> {
        let Some(location) = config.archive.clone() else { return Ok(None) };
        let storage = match config.bucket_and_prefix() {
            Some((bucket, prefix)) => {
                Storage::S3(S3Bucket::new(config, bucket, prefix).map_err(|error| HistoryError::Storage {
                    archive: location.clone(),
                    reason: error.to_string(),
                })?)
            }
            None => Storage::Directory(PathBuf::from(&location)),
        };
        Ok(Some(Self { location, storage }))
    }

    /// Stores consecutive entries as a segment, and checks that they can be read back.
    pub(crate) async fn store<E: ChainEntry>(
        &self,
        state: &State,
        entries: &[E],
    ) -> Result<(), HistoryError> {
        let Some(segment) = ArchivedSegment::from_entries(entries) else { return Ok(()) };
        let (dir, name, bytes) =
            (chain_dir(state, E::KIND), segment.file_name(E::KIND), segment::encode(entries));
        let stored = match &self.storage {
            Storage::S3(bucket) => bucket.put(&format!("{dir}/{name}"), bytes).await,
            Storage::Directory(root) => {
                let (root, cluster) = (root.clone(), state.cluster_name());
                let was_used = [ChainKind::Audit, ChainKind::Ledger].into_iter().any(|chain| {
                    let progress = state.archive_progress(chain);
                    progress.head.sequence > progress.discarded
                });
                run_blocking(move || {
                    // The directory itself is never created, and must still have what was stored in it, because it may
                    // be a mount that is missing.
                    fs::metadata(&root)?;
                    if was_used && !root.join(&cluster).try_exists()? {
                        return Err(io::Error::other(format!(
                            "it no longer has the directory `{cluster}`: mount it, or copy its files back"
                        )));
                    }
                    files::create_dir_durably(&root.join(&dir))?;
                    files::write_durably(&root.join(dir).join(name), &bytes)
                })
                .await
            }
        };
        stored.map_err(|error| self.storage_error(&error))?;
        self.fetch::<E>(state, segment).await.map(drop)
    }

    pub(crate) async fn fetch<E: ChainEntry>(
        &self,
        state: &State,
        segment: ArchivedSegment,
    ) -> Result<Vec<E>, HistoryError> {
        let name = format!("{}/{}", chain_dir(state, E::KIND), segment.file_name(E::KIND));
        let bytes = match &self.storage {
            Storage::S3(bucket) => bucket.get(&name).await,
            Storage::Directory(root) => {
                let path = root.join(&name);
                run_blocking(move || fs::read(path)).await
            }
        };
        let bytes = bytes.map_err(|error| self.storage_error(&error))?;
        run_blocking(move || segment.decode(&bytes))
            .await
            .map_err(|reason| HistoryError::Damaged { name, reason })
    }

    /// Lists the segments that lead up to the last archived entry, oldest first.
    pub(crate) async fn list(
        &self,
        state: &State,
        chain: ChainKind,
    ) -> Result<Vec<ArchivedSegment>, HistoryError> {
        let dir = chain_dir(state, chain);
        let names = match &self.storage {
            Storage::S3(bucket) => bucket.list(&dir).await,
            Storage::Directory(root) => {
                let path = root.join(dir);
                run_blocking(
                    move || if path.try_exists()? { files::list_names(&path) } else { Ok(Vec::new()) },
                )
                .await
            }
        };
        let names = names.map_err(|error| self.storage_error(&error))?;
        let segments: Vec<_> = names.iter().filter_map(|name| ArchivedSegment::parse(name, chain)).collect();
        Ok(select_chain(&segments, state.archive_progress(chain).head))
    }

    pub(crate) fn lacks(&self, chain: ChainKind, sequence: u64) -> HistoryError {
        HistoryError::NotInArchive { archive: self.location.clone(), chain, sequence }
    }

    fn storage_error(&self, error: &io::Error) -> HistoryError {
        HistoryError::Storage { archive: self.location.clone(), reason: error.to_string() }
    }
}

fn chain_dir(state: &State, chain: ChainKind) -> String {
    format!("{}/{}", state.cluster_name(), chain.as_str())
}
