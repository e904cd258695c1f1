//! Stores the changes since the newest snapshot in sled. The snapshot and the log contain all of this data, so an
//! unusable store is simply discarded. Sled is never trusted: the digest of the whole state is recomputed when a store
//! is opened.
//!
//! The store has one tree with two kinds of keys:
//! - `m` maps to the format, [`StatePosition`] and [`BaseSnapshot`], encoded with postcard and written with every
//!   batch.
//! - `l`, a 64-bit list number and a 16-bit part number (big-endian) map to one part of a list of [`changes`], at most
//!   [`PART_BYTES`] long.

mod changes;
mod next_generation;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use model::{State, table::StateDigest};
use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use super::{RecordList, RestoreError, SnapshotFile, StateLoader, StatePosition};
use crate::disk::{create_dir_durably, invalid_data, is_disk_full, sync_dir};

pub(crate) use changes::{ChangedRows, NewestLists};
pub(crate) use next_generation::NextGeneration;

const FORMAT_VERSION: u16 = 6;
/// Maximum value size. A leaf of sled's tree has up to 17 values and must stay below 128 KiB, because sled writes
/// larger leaves to separate files, which it never syncs.
const PART_BYTES: usize = 6 * 1024;
/// Sled's page cache can be small, because the store is only read at startup.
const CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Sled unlocks a store some time after its last handle is gone.
const IN_USE_TIMEOUT: Duration = Duration::from_secs(10);
const IN_USE_POLL: Duration = Duration::from_millis(10);

const META_KEY: &[u8] = b"m";
const LIST_KEY_PREFIX: u8 = b'l';

/// The snapshot that a store is based on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseSnapshot {
    /// Term and index of the last entry in it.
    applied: Option<(u64, u64)>,
    digest: StateDigest,
}

impl BaseSnapshot {
    pub(crate) const fn from_position(position: &StatePosition) -> Self {
        Self { applied: position.applied, digest: position.digest }
    }
}

/// The store's directory contains numbered generations. Each snapshot starts a new one, and the old one is then
/// removed.
pub(crate) struct ChangeStore {
    dir: PathBuf,
    generation: u64,
    db: sled::Db,
    /// `None` if the store itself contains all rows.
    base: Option<BaseSnapshot>,
    /// The number of change lists in the store.
    lists: u64,
}

impl ChangeStore {
    /// Opens the store under `dir`, or creates an empty one, and loads the state from it and the newest snapshot.
    pub(crate) fn open(
        dir: PathBuf,
        newest: Option<&SnapshotFile>,
    ) -> io::Result<(Self, State, StatePosition)> {
        create_dir_durably(&dir)?;
        let mut generations = list_generations(&dir)?;
        generations.sort_unstable();
        let last = generations.last().copied().unwrap_or(0);
        let mut usable = None;
        while let Some(generation) = generations.pop() {
            match Self::open_when_free(&dir, generation, newest) {
                Ok(opened) => {
                    usable = Some(opened);
                    break;
                }
                Err(RestoreError::Unfinished) => fs::remove_dir_all(generation_path(&dir, generation))?,
                // The store is not at fault: its base snapshot was replaced or damaged, or another version wrote it.
                Err(
                    error @ (RestoreError::BaseMissing | RestoreError::BaseDamaged | RestoreError::Format(_)),
                ) => {
                    tracing::warn!(%error, "discarding the stored changes; recovering from the snapshot and the log");
                    fs::remove_dir_all(generation_path(&dir, generation))?;
                }
                Err(error @ RestoreError::InUse) => {
                    return Err(io::Error::new(io::ErrorKind::WouldBlock, error));
                }
                Err(RestoreError::Io(error)) if is_disk_error(&error) => return Err(error),
                Err(error) if error.is_from_newer_version() => return Err(error.into()),
                Err(error) => set_aside(&dir, generation, &error)?,
            }
        }
        for older in generations {
            fs::remove_dir_all(generation_path(&dir, older))?;
        }
        match usable {
            Some(opened) => Ok(opened),
            None => Ok((Self::create(&dir, last + 1)?, State::default(), StatePosition::default())),
        }
    }

    /// Writes changed rows and the resulting position atomically, but does not sync them.
    pub(crate) fn write(&mut self, rows: ChangedRows, position: &StatePosition) -> io::Result<()> {
        self.write_rows(rows, Some(position))
    }

    /// Without a `position`, a new generation stays unfinished, and is discarded at the next start.
    fn write_rows(&mut self, rows: ChangedRows, position: Option<&StatePosition>) -> io::Result<()> {
        let mut batch = sled::Batch::default();
        for list in rows.into_lists()? {
            self.lists += 1;
            changes::insert_list(&mut batch, self.lists, &list)?;
        }
        if let Some(position) = position {
            let meta = (FORMAT_VERSION, position, self.base);
            batch.insert(META_KEY, postcard::to_vec(&meta).map_err(invalid_data)?);
        }
        self.db.apply_batch(batch).map_err(io_error)
    }

    /// Makes everything written durable. On Linux the `flush` of sled 0.34 does not reach the disk, hence the
    /// `sync_data`.
    pub(crate) fn checkpoint(&self) -> io::Result<()> {
        self.db.flush().map_err(io_error)?;
        File::open(generation_path(&self.dir, self.generation).join("db"))?.sync_data()
    }

    /// The size of its files.
    pub(crate) fn size_bytes(&self) -> io::Result<u64> {
        self.db.size_on_disk().map_err(io_error)
    }

    /// Returns whether the store was loaded on top of a snapshot.
    pub(crate) const fn has_base(&self) -> bool {
        self.base.is_some()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Replaces this store with an empty one that is based on the snapshot of its state at `position`.
    pub(crate) fn start_over(self, position: &StatePosition) -> io::Result<Self> {
        let next = NextGeneration::begin(&self.dir, position)?;
        drop(self);
        next.finish(position)
    }

    /// Removes all generations under `dir`, none of which may be open.
    pub(crate) fn remove_all(dir: &Path) -> io::Result<()> {
        list_generations(dir)?
            .into_iter()
            .try_for_each(|generation| fs::remove_dir_all(generation_path(dir, generation)))
    }

    fn create(dir: &Path, generation: u64) -> io::Result<Self> {
        let db = open_db(&generation_path(dir, generation)).map_err(io_error)?;
        sync_dir(&generation_path(dir, generation))?;
        sync_dir(dir)?;
        Ok(Self { dir: dir.to_path_buf(), generation, db, base: None, lists: 0 })
    }

    /// Opens a generation, waiting up to [`IN_USE_TIMEOUT`] while it is locked.
    fn open_when_free(
        dir: &Path,
        generation: u64,
        newest: Option<&SnapshotFile>,
    ) -> Result<(Self, State, StatePosition), RestoreError> {
        let started = Instant::now();
        loop {
            match Self::open_generation(dir, generation, newest) {
                Err(RestoreError::InUse) if started.elapsed() < IN_USE_TIMEOUT => thread::sleep(IN_USE_POLL),
                opened => return opened,
            }
        }
    }

    fn open_generation(
        dir: &Path,
        generation: u64,
        newest: Option<&SnapshotFile>,
    ) -> Result<(Self, State, StatePosition), RestoreError> {
        // Sled panics on some kinds of damage.
        let opened = std::panic::catch_unwind(AssertUnwindSafe(|| -> Result<_, RestoreError> {
            let db = open_db(&generation_path(dir, generation)).map_err(|error| {
                if is_in_use(&error) { RestoreError::InUse } else { RestoreError::Io(io_error(error)) }
            })?;
            // A generation without a position was still being created when the process exited.
            let (position, base) = read_meta(&db)?.ok_or(RestoreError::Unfinished)?;
            let snapshot =
                newest.filter(|newest| Some(BaseSnapshot::from_position(&newest.header().position)) == base);
            if base.is_some() && snapshot.is_none() {
                return Err(RestoreError::BaseMissing);
            }
            let (state, lists) = load_state(&db, snapshot)?;
            if state.digest() != position.digest {
                return Err(RestoreError::Digest);
            }
            let dir = dir.to_path_buf();
            Ok((Self { dir, generation, db, base, lists }, state, position))
        }));
        opened.unwrap_or(Err(RestoreError::Panicked))
    }
}

/// Loads the rows of the snapshot and the changes since. Also returns the number of lists.
fn load_state(db: &sled::Db, snapshot: Option<&SnapshotFile>) -> Result<(State, u64), RestoreError> {
    let lists = changes::read_lists(db)?;
    let count = lists.len() as u64;
    let mut loader = StateLoader::start_with(NewestLists::from_lists(&lists)?)?;
    let frames = snapshot.map(SnapshotFile::frames).transpose()?;
    // The first frame is the header.
    let snapshot_lists = frames.into_iter().flatten().skip(1).map(|frame| {
        let frame = frame.map_err(|error| {
            if is_disk_error(&error) { RestoreError::Io(error) } else { RestoreError::BaseDamaged }
        });
        frame.map(|frame| RecordList::from_snapshot_frame(frame.body))
    });
    let changes = (1..).zip(lists).map(|(number, body)| Ok(RecordList { number, body }));
    for list in snapshot_lists.chain(changes) {
        if !loader.push(list?) {
            break;
        }
    }
    Ok((loader.finish()?.0, count))
}

fn read_meta(db: &sled::Db) -> Result<Option<(StatePosition, Option<BaseSnapshot>)>, RestoreError> {
    let undecodable = |error| RestoreError::Io(invalid_data(error));
    let Some(bytes) = db.get(META_KEY).map_err(io_error)? else { return Ok(None) };
    let (format, rest) = postcard::take_from_bytes(&bytes).map_err(undecodable)?;
    if format != FORMAT_VERSION {
        return Err(RestoreError::Format(format));
    }
    postcard::from_bytes(rest).map(Some).map_err(undecodable)
}

fn open_db(path: &Path) -> sled::Result<sled::Db> {
    // Disable sled's flush thread, which would compete with the log for the disk. A restart replays unsynced changes.
    sled::Config::new().path(path).cache_capacity(CACHE_BYTES).flush_every_ms(None).open()
}

/// Sled reports a locked store only through the text of its error.
fn is_in_use(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().contains("could not acquire lock"))
}

/// Returns whether the error comes from the disk or the OS, and so says nothing about the content. A damaged store
/// makes sled issue invalid requests, which fail with other errors.
fn is_disk_error(error: &io::Error) -> bool {
    let errors = [Errno::EIO, Errno::EROFS, Errno::EACCES, Errno::EMFILE, Errno::ENFILE, Errno::ENOMEM];
    is_disk_full(error) || errors.iter().any(|errno| error.raw_os_error() == Some(*errno as i32))
}

fn io_error(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        other @ (sled::Error::CollectionNotFound(_)
        | sled::Error::Unsupported(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. }) => io::Error::other(other),
    }
}

fn generation_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{generation:010}"))
}

fn list_generations(dir: &Path) -> io::Result<Vec<u64>> {
    let names = fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    Ok(names.iter().filter_map(|name| name.to_str()?.parse().ok()).collect())
}

/// Keeps the damaged store for inspection, replacing the previous one.
fn set_aside(dir: &Path, generation: u64, error: &RestoreError) -> io::Result<()> {
    let damaged_dir = dir.join("damaged");
    if damaged_dir.exists() {
        fs::remove_dir_all(&damaged_dir)?;
    }
    tracing::error!(
        error = error as &dyn std::error::Error,
        aside = %damaged_dir.display(),
        "the stored state is damaged: it was set aside and will be rebuilt",
    );
    fs::rename(generation_path(dir, generation), damaged_dir)
}
