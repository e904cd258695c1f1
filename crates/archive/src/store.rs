//! Stores, lists and fetches the files of an archive. They are named `CLUSTER/DIRECTORY/FILE`, so clusters can share one.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use history::{ArchivedSegment, ChainEntry, files, segment, select_chain};
use model::{State, history::ChainKind};

use crate::{HistoryConfig, HistoryError, run_blocking, s3::S3Bucket};

/// The place to which old segments and the continuous backup go.
pub struct Archive {
    /// The directory or the bucket's URL, as configured.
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
        self.put(state, E::KIND.as_str(), &segment.file_name(E::KIND), segment::encode(entries)).await?;
        self.fetch::<E>(state, segment).await.map(drop)
    }

    pub(crate) async fn fetch<E: ChainEntry>(
        &self,
        state: &State,
        segment: ArchivedSegment,
    ) -> Result<Vec<E>, HistoryError> {
        let name = format!("{}/{}", chain_dir(state, E::KIND), segment.file_name(E::KIND));
        let bytes = self.get(&name).await?;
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
        let names = self.list_names(&chain_dir(state, chain)).await?;
        let segments: Vec<_> = names.iter().filter_map(|name| ArchivedSegment::parse(name, chain)).collect();
        Ok(select_chain(&segments, state.archive_progress(chain).head))
    }

    /// Writes a file into one of the cluster's directories.
    pub(crate) async fn put(
        &self,
        state: &State,
        dir: &str,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<(), HistoryError> {
        let stored = match &self.storage {
            Storage::S3(bucket) => bucket.put(&format!("{}/{dir}/{name}", state.cluster_name()), bytes).await,
            Storage::Directory(root) => {
                write_in(root, state, (dir, name), move |path| files::write_durably(path, &bytes)).await
            }
        };
        stored.map_err(|error| self.storage_error(&error))
    }

    /// Like [`Self::put`], but returns `false` if the file exists.
    pub(crate) async fn create(
        &self,
        state: &State,
        dir: &str,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<bool, HistoryError> {
        let created = match &self.storage {
            Storage::S3(bucket) => {
                bucket.create(&format!("{}/{dir}/{name}", state.cluster_name()), bytes).await
            }
            Storage::Directory(root) => {
                write_in(root, state, (dir, name), move |path| create_file(path, &bytes)).await
            }
        };
        created.map_err(|error| self.storage_error(&error))
    }

    /// Creates a file, and holds a shared lock on it until the result is dropped. Returns `None` for a bucket. The
    /// inner error means that only the locking has failed.
    pub(crate) async fn lock_shared(
        &self,
        state: &State,
        dir: &str,
        name: &str,
    ) -> Result<Option<io::Result<File>>, HistoryError> {
        let Storage::Directory(root) = &self.storage else { return Ok(None) };
        write_in(root, state, (dir, name), open_and_lock)
            .await
            .map(Some)
            .map_err(|error| self.storage_error(&error))
    }

    /// Whether a process holds a lock on the file. It is an error if the storage has locks but does not show this one.
    pub(crate) async fn is_locked(&self, name: &str) -> Result<bool, HistoryError> {
        let Storage::Directory(root) = &self.storage else { return Ok(false) };
        let path = root.join(name);
        run_blocking(move || is_locked(&path)).await.map_err(|error| {
            self.storage_error(&io::Error::other(format!(
                "failed to check whether the original cluster holds its lock on `{name}` ({error}): delete that file if \
                 all of its nodes have stopped"
            )))
        })
    }

    /// Fails if the archive is a directory that has lost the cluster's files.
    pub(crate) async fn check_mounted(&self, state: &State) -> Result<(), HistoryError> {
        let Storage::Directory(root) = &self.storage else { return Ok(()) };
        let (root, cluster, was_used) = (root.clone(), state.cluster_name(), has_used_archive(state));
        run_blocking(move || check_mounted(&root, &cluster, was_used))
            .await
            .map_err(|error| self.storage_error(&error))
    }

    /// Fails if the archive is a directory that does not exist, because a listing would show it as empty.
    pub(crate) async fn check_exists(&self) -> Result<(), HistoryError> {
        let Storage::Directory(root) = &self.storage else { return Ok(()) };
        let root = root.clone();
        run_blocking(move || fs::metadata(root).map(drop)).await.map_err(|error| self.storage_error(&error))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>, HistoryError> {
        self.read(name).await.map_err(|error| self.storage_error(&error))
    }

    pub(crate) async fn get_if_exists(&self, name: &str) -> Result<Option<Vec<u8>>, HistoryError> {
        match self.read(name).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| self.storage_error(&error)),
        }
    }

    async fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        match &self.storage {
            Storage::S3(bucket) => bucket.get(name).await,
            Storage::Directory(root) => {
                let path = root.join(name);
                run_blocking(move || fs::read(path)).await
            }
        }
    }

    /// When the file was last written, by the storage's clock.
    pub(crate) async fn modified_at(&self, name: &str) -> Result<SystemTime, HistoryError> {
        let modified = match &self.storage {
            Storage::S3(bucket) => bucket.modified_at(name).await,
            Storage::Directory(root) => {
                let path = root.join(name);
                // Opening the file makes an NFS client ask the server instead of its cache.
                run_blocking(move || File::open(path)?.metadata()?.modified()).await
            }
        };
        modified.map_err(|error| self.storage_error(&error))
    }

    pub(crate) async fn contains(&self, name: &str) -> Result<bool, HistoryError> {
        let exists = match &self.storage {
            Storage::S3(bucket) => bucket.contains(name).await,
            Storage::Directory(root) => {
                let path = root.join(name);
                run_blocking(move || path.try_exists()).await
            }
        };
        exists.map_err(|error| self.storage_error(&error))
    }

    /// The names of the files and directories in `dir`, which need not exist unless it is the archive itself.
    pub(crate) async fn list_names(&self, dir: &str) -> Result<Vec<String>, HistoryError> {
        let names = match &self.storage {
            Storage::S3(bucket) => bucket.list(dir).await,
            Storage::Directory(root) => {
                let (path, is_root) = (root.join(dir), dir.is_empty());
                run_blocking(move || {
                    if is_root || path.try_exists()? { files::list_names(&path) } else { Ok(Vec::new()) }
                })
                .await
            }
        };
        names.map_err(|error| self.storage_error(&error))
    }

    /// The names of the files in `dir` that come after `offset`.
    pub(crate) async fn list_names_after(
        &self,
        dir: &str,
        offset: &str,
    ) -> Result<Vec<String>, HistoryError> {
        let mut names = match &self.storage {
            Storage::S3(bucket) => {
                bucket.list_after(dir, offset).await.map_err(|error| self.storage_error(&error))?
            }
            Storage::Directory(_) => self.list_names(dir).await?,
        };
        names.retain(|name| name.as_str() > offset);
        Ok(names)
    }

    pub(crate) const fn is_bucket(&self) -> bool {
        matches!(self.storage, Storage::S3(_))
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<(), HistoryError> {
        let deleted = match &self.storage {
            Storage::S3(bucket) => bucket.delete(names).await,
            Storage::Directory(root) => {
                let root = root.clone();
                run_blocking(move || {
                    names.iter().try_for_each(|name| files::remove_if_exists(&root.join(name)))
                })
                .await
            }
        };
        deleted.map_err(|error| self.storage_error(&error))
    }

    /// The directory or the bucket's URL, as configured.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// The error for an entry that is missing from the archive.
    pub(crate) fn lacks(&self, chain: ChainKind, sequence: u64) -> HistoryError {
        HistoryError::NotInArchive { archive: self.location.clone(), chain, sequence }
    }

    pub(crate) fn storage_error(&self, error: &io::Error) -> HistoryError {
        HistoryError::Storage { archive: self.location.clone(), reason: error.to_string() }
    }
}

/// Creates one of the cluster's directories in the archive at `root`, and lets `write` create a file in it.
async fn write_in<T: Send + 'static>(
    root: &Path,
    state: &State,
    (dir, name): (&str, &str),
    write: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (root, cluster, was_used) = (root.to_owned(), state.cluster_name(), has_used_archive(state));
    let dir = root.join(&cluster).join(dir);
    let path = dir.join(name);
    run_blocking(move || {
        check_mounted(&root, &cluster, was_used)?;
        if !dir.is_dir() {
            files::create_dir_durably(&dir)?;
        }
        write(&path)
    })
    .await
}

/// Returns `false` if the file exists.
fn create_file(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let mut file = match File::create_new(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(false),
        created => created?,
    };
    if let Err(error) = file.write_all(bytes).and_then(|()| file.sync_all()) {
        return files::remove_if_exists(path).and(Err(error));
    }
    path.parent().map_or(Ok(()), files::sync_dir).map(|()| true)
}

fn chain_dir(state: &State, chain: ChainKind) -> String {
    format!("{}/{}", state.cluster_name(), chain.as_str())
}

fn has_used_archive(state: &State) -> bool {
    let has_archived = |chain| {
        let progress = state.archive_progress(chain);
        progress.head.sequence > progress.discarded
    };
    [ChainKind::Audit, ChainKind::Ledger].into_iter().any(has_archived)
        || state.backup_progress().is_some_and(|progress| progress.archived.index > 0)
}

fn open_and_lock(path: &Path) -> io::Result<io::Result<File>> {
    let file = File::options().read(true).append(true).create(true).open(path)?;
    Ok(file.try_lock_shared().map(|()| file).map_err(io::Error::from))
}

fn is_locked(path: &Path) -> io::Result<bool> {
    // NFS grants an exclusive lock only on a file that is open for writing. Elsewhere, reading is enough for the file of a
    // writer that runs as another user.
    let file = match File::options().append(true).open(path).or_else(|_| File::open(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    match file.try_lock() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Unsupported => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Detects a missing mount: `root` must exist, and must contain the cluster's directory once the archive has been used.
/// For that reason, Revolve never creates `root` itself.
fn check_mounted(root: &Path, cluster: &str, was_used: bool) -> io::Result<()> {
    fs::metadata(root)?;
    if was_used && !root.join(cluster).try_exists()? {
        return Err(io::Error::other(format!(
            "it no longer has the directory `{cluster}`: mount it, or copy its files back"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{File, is_locked, open_and_lock};

    #[test]
    fn a_writer_learns_that_it_got_no_lock_and_can_try_again() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let other = File::create(&path).unwrap();
        other.lock().unwrap();
        assert!(open_and_lock(&path).unwrap().is_err());
        other.unlock().unwrap();
        let _writer = open_and_lock(&path).unwrap().unwrap();
        assert!(is_locked(&path).unwrap());
    }

    #[test]
    fn a_lock_that_cannot_be_inspected_does_not_count_as_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        assert!(!is_locked(&path).unwrap());
        let writer = File::create(&path).unwrap();
        assert!(!is_locked(&path).unwrap());
        writer.lock_shared().unwrap();
        assert!(is_locked(&path).unwrap());

        let unreadable = dir.path().join("loop");
        std::os::unix::fs::symlink(&unreadable, &unreadable).unwrap();
        assert!(is_locked(&unreadable).is_err());
    }
}
