//! Inspects the data directory of a stopped node. Opening the log, state and snapshots would repair them and create
//! missing ones, so this module opens a copy and leaves the original unchanged.

use std::{fs, io, os::unix::fs::PermissionsExt as _, path::Path};

use uuid::Uuid;

use crate::{
    disk::DataFolder,
    log::DiskLog,
    machine::{SnapshotFolder, store::Store},
    raft::{LogId, LogPosition},
};

/// Name or extension of damaged files that were set aside.
const ASIDE: &str = "damaged";

/// The inspection result for one component of a data directory.
#[derive(Debug)]
pub struct Part {
    /// `folder`, `identity`, `quarantine`, `log`, `state` or `snapshot`.
    pub name: &'static str,
    /// A summary of the component's content, or the problem with it.
    pub found: Result<String, InspectError>,
}

/// A problem with one component of a data directory.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    #[error("writable by other users (mode {mode:04o})")]
    WritableByOthers { mode: u32 },
    #[error(transparent)]
    InvalidStorageId(#[from] uuid::Error),
    #[error("{reason}")]
    Quarantined { reason: String },
    #[error("there is no log")]
    LogMissing,
    #[error("the log is damaged: {found}, but it was written {written}")]
    LogTruncated { found: String, written: String },
    #[error("the state is damaged and will be rebuilt from the log or another node")]
    StateDamaged,
    #[error("a snapshot cannot be read and will be recreated")]
    SnapshotUnreadable,
    #[error("the snapshot is damaged and will be recreated: {0}")]
    SnapshotDamaged(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Inspects each component of a stopped node's data directory. Needs space for a copy in the temporary directory.
///
/// # Errors
/// Fails if the directory cannot be read or copied, or with [`io::ErrorKind::WouldBlock`] if a node is using it.
pub fn examine(data: &Path) -> io::Result<Vec<Part>> {
    let mode = fs::metadata(data)?.permissions().mode();
    let dir = DataFolder::create(data.to_owned())?;
    // A directory without a lock file has never been used.
    let _lock = if data.join("lock").exists() { Some(dir.lock()?) } else { None };
    // The files may be world-readable and protected only by their directory, so the copy must be private too.
    let private = fs::Permissions::from_mode(0o700);
    let copied = tempfile::Builder::new().permissions(private).tempdir()?;
    copy(data, copied.path())?;
    let copy = DataFolder::create(copied.path().to_owned())?;
    let mode = mode & 0o7777;
    let permissions = if mode & 0o022 == 0 {
        Ok(format!("mode {mode:04o}"))
    } else {
        Err(InspectError::WritableByOthers { mode })
    };
    let quarantine = match dir.quarantine_reason()? {
        Some(reason) => Err(InspectError::Quarantined { reason }),
        None => Ok("none".to_owned()),
    };
    Ok(vec![
        Part { name: "folder", found: permissions },
        Part { name: "identity", found: identity(data) },
        Part { name: "quarantine", found: quarantine },
        Part { name: "log", found: log(&copy.log()) },
        Part { name: "state", found: state(&copy) },
        Part { name: "snapshot", found: snapshot(&copy.snapshots()) },
    ])
}

fn identity(data: &Path) -> Result<String, InspectError> {
    let id = fs::read_to_string(data.join("identity"))?;
    Ok(id.trim().parse::<Uuid>()?.to_string())
}

fn log(dir: &Path) -> Result<String, InspectError> {
    if !dir.exists() {
        return Err(InspectError::LogMissing);
    }
    let log = DiskLog::open(dir)?;
    let found = ends(log.durable());
    match log.lost() {
        Some(before) => Err(InspectError::LogTruncated { found, written: ends(before) }),
        None => Ok(found),
    }
}

fn ends(position: LogPosition) -> String {
    let last = position.last.map_or_else(|| "empty".to_owned(), |(_, index)| format!("up to entry {index}"));
    format!("{last}, term {}", position.term)
}

fn state(copy: &DataFolder) -> Result<String, InspectError> {
    let dir = copy.state();
    let newest = SnapshotFolder::open(copy.snapshots())?.newest();
    let (store, state, position) = Store::open(dir.clone(), newest.as_ref())?;
    drop(store);
    if dir.join(ASIDE).exists() {
        return Err(InspectError::StateDamaged);
    }
    Ok(format!("{}, digest {}", up_to(position.applied()), state.digest()))
}

fn snapshot(dir: &Path) -> Result<String, InspectError> {
    let snapshots = SnapshotFolder::open(dir.to_owned())?;
    let mut files = fs::read_dir(dir)?.flatten();
    if files.any(|file| file.path().extension().is_some_and(|extension| extension == ASIDE)) {
        return Err(InspectError::SnapshotUnreadable);
    }
    let Some(newest) = snapshots.newest() else { return Ok("none yet".to_owned()) };
    newest.check().map_err(|error| InspectError::SnapshotDamaged(error.into()))?;
    Ok(up_to(newest.head().position.applied()))
}

fn up_to(applied: Option<LogId>) -> String {
    applied.map_or_else(|| "empty".to_owned(), |id| format!("up to entry {}", id.index))
}
/// Copies a directory recursively, skipping files that were set aside.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, target) = (entry.path(), to.join(entry.file_name()));
        if path.ends_with(ASIDE) || path.extension().is_some_and(|extension| extension == ASIDE) {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::create_dir_all(&target)?;
            copy(&path, &target)?;
        } else if entry.file_type()?.is_file() {
            fs::copy(&path, &target)?;
        }
    }
    Ok(())
}
