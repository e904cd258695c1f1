//! The snapshot directory, which keeps only the newest snapshot.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use model::State;

use super::{
    file::{SnapshotFile, SnapshotFrame, SnapshotHeader},
    transfer::{self, PartialSnapshot, SnapshotReceiver, SnapshotWriter, TransferTracker},
};
use crate::{
    disk::{FreeSpace, create_dir_durably, sync_dir},
    machine::{RestoreError, StatePosition, compression::RecordLists},
    sync::lock,
};

/// A frame is closed when its records have reached this many bytes.
const FRAME_BYTES: usize = 900 * 1024;
const SNAPSHOT_SUFFIX: &str = ".snapshot";
const DAMAGED_EXTENSION: &str = "damaged";
pub(super) const TEMP_SUFFIX: &str = ".tmp";

#[derive(Debug)]
pub(crate) struct SnapshotDir {
    dir: PathBuf,
    newest: Mutex<Option<SnapshotFile>>,
    space: Option<Arc<FreeSpace>>,
    transfers: Arc<TransferTracker>,
}

impl SnapshotDir {
    /// Opens or creates the directory. Removes this node's unfinished snapshots, and sets unreadable files aside.
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        create_dir_durably(&dir)?;
        let mut newest: Option<SnapshotFile> = None;
        for path in list_files(&dir)? {
            if path.to_string_lossy().ends_with(TEMP_SUFFIX) {
                fs::remove_file(&path)?;
            } else if path.to_string_lossy().ends_with(SNAPSHOT_SUFFIX) {
                match SnapshotFile::open(path.clone()) {
                    Ok(file)
                        if newest
                            .as_ref()
                            .is_none_or(|newest| newest.meta().last_log_id < file.meta().last_log_id) =>
                    {
                        newest = Some(file);
                    }
                    Ok(_) => {}
                    Err(error) => set_aside(&path, &error)?,
                }
            }
        }
        if newest.is_none() {
            newest = recover_set_aside(&dir)?;
        }
        transfer::remove_partial(&dir, |header| {
            newest.as_ref().is_none_or(|newest| is_ahead(header, newest))
        })?;
        Ok(Self { dir, newest: Mutex::new(newest), space: None, transfers: Arc::default() })
    }

    /// Makes writes fail when the disk is nearly full.
    pub(crate) fn with_space(self, space: Arc<FreeSpace>) -> Self {
        Self { space: Some(space), ..self }
    }

    pub(crate) fn newest(&self) -> Option<SnapshotFile> {
        lock(&self.newest).clone()
    }

    /// Sets the newest snapshot aside after it was found to be damaged.
    pub(crate) fn discard_newest(&self, error: &RestoreError) -> io::Result<()> {
        let file = lock(&self.newest).take();
        file.map_or(Ok(()), |file| set_aside(file.path(), error))
    }

    /// Writes `state` as the newest snapshot.
    pub(crate) fn write(&self, state: &State, position: StatePosition) -> io::Result<SnapshotFile> {
        let header = SnapshotHeader { position, records: state.count_records() };
        let header = postcard::to_vec(&header).expect("plain data always encodes into memory");
        let path = self.dir.join(format!("{}{TEMP_SUFFIX}", uuid::Uuid::new_v4()));
        let mut writer = SnapshotWriter::create(path, header.into(), self.space.clone())?;
        for list in RecordLists::new(state.grouped_records(), FRAME_BYTES) {
            writer.push(&SnapshotFrame::new(list?.into()))?;
        }
        self.adopt(writer.finish()?)
    }

    /// Returns the part of a snapshot that an interrupted transfer received.
    pub(crate) fn partial_snapshot(&self) -> io::Result<PartialSnapshot> {
        transfer::find_partial(&self.dir)
    }

    /// Receives another node's snapshot with this header, resuming after the first `after` frames. This supersedes any
    /// transfer in progress. `on_error` is called even if the caller no longer waits for the result.
    pub(crate) fn receive(
        self: &Arc<Self>,
        header: bytes::Bytes,
        after: u64,
        on_error: impl FnOnce(&RestoreError) + Send + 'static,
    ) -> SnapshotReceiver {
        let dir = Arc::clone(self);
        let begin =
            move || SnapshotWriter::resume(&dir.dir, header, after, dir.space.clone(), &dir.transfers);
        SnapshotReceiver::start(begin, on_error)
    }

    /// Loads the newest snapshot and keeps its state in memory until it is installed.
    pub(crate) fn load_newest(&self) -> Result<(), RestoreError> {
        let Some(file) = self.newest() else { return Ok(()) };
        let loaded = file.load_and_keep()?;
        *lock(&self.newest) = Some(loaded);
        Ok(())
    }

    /// Returns the number of frames received from other nodes since startup.
    pub(crate) fn frames_received(&self) -> u64 {
        self.transfers.frames_received()
    }

    /// Makes a finished file the newest snapshot and removes all others. If a newer snapshot exists, removes `file`
    /// instead.
    pub(crate) fn adopt(&self, mut file: SnapshotFile) -> io::Result<SnapshotFile> {
        if self.newest().is_some_and(|newest| newest.meta().last_log_id > file.meta().last_log_id) {
            file.remove();
            return Ok(file);
        }
        let (term, index) = file.header().position.applied.unwrap_or_default();
        let path = self.dir.join(format!("{index:020}-{term:020}{SNAPSHOT_SUFFIX}"));
        if file.path() != path {
            file.rename(path)?;
            sync_dir(&self.dir)?;
        }
        *lock(&self.newest) = Some(file.clone());
        for other in list_files(&self.dir)? {
            if other != file.path() && other.to_string_lossy().ends_with(SNAPSHOT_SUFFIX) {
                fs::remove_file(&other)?;
            }
        }
        transfer::remove_partial(&self.dir, |header| is_ahead(header, &file))?;
        Ok(file)
    }
}

/// Returns whether the snapshot with this header is newer than `file`.
fn is_ahead(header: &[u8], file: &SnapshotFile) -> bool {
    postcard::from_bytes::<SnapshotHeader>(header)
        .is_ok_and(|header| header.position.applied() > file.header().position.applied())
}

fn list_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

/// Moves an intact snapshot that was set aside back into place. A version that does not support the cluster's feature
/// level mistakes intact snapshots for damaged ones.
fn recover_set_aside(dir: &Path) -> io::Result<Option<SnapshotFile>> {
    for damaged_path in list_files(dir)?
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == DAMAGED_EXTENSION))
    {
        if let Ok(mut file) = SnapshotFile::open(damaged_path.clone())
            && file.load().is_ok()
        {
            let path = damaged_path.with_extension(SNAPSHOT_SUFFIX.trim_start_matches('.'));
            tracing::warn!(path = %path.display(), "a snapshot that was set aside is intact; using it again");
            file.rename(path)?;
            sync_dir(dir)?;
            return Ok(Some(file));
        }
    }
    Ok(None)
}

fn set_aside(path: &Path, error: &(dyn std::error::Error + 'static)) -> io::Result<()> {
    let damaged_path = path.with_extension(DAMAGED_EXTENSION);
    tracing::error!(error, path = %path.display(), aside = %damaged_path.display(), "a snapshot is damaged and was set aside");
    fs::rename(path, damaged_path)
}
