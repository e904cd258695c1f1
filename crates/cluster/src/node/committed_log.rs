//! Reads commands from the log: from a running node for the continuous backup, or from the data directory of a stopped
//! node for a restore.

use std::{fs, io, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc};

use bytes::Bytes;
use model::State;

use super::inspect::copy_dir;
use crate::{
    disk::DataDir,
    log::DiskLog,
    machine::{SnapshotDir, StateView, store::ChangeStore},
    raft::{Entry, Payload},
};

/// Entries are read in runs of this length, so that writers do not wait long for the log.
const READ_ENTRIES: u64 = 128;
/// If the requested commands are larger than this in total, none are returned, and a full backup is taken instead.
const MAX_BYTES: usize = 64 * 1024 * 1024;

/// An encoded command, and the index of the entry that holds it.
pub type LoggedCommand = (u64, Bytes);

/// A state, and the commands that have led to it.
pub struct CommittedLog {
    pub state: Arc<State>,
    /// The index of the last entry in `state`.
    pub applied: u64,
    /// The commands after the requested index. `None` if the log no longer has them, or if they are too many.
    pub commands: Option<Vec<LoggedCommand>>,
}

impl CommittedLog {
    /// `read(from, to)` must return the unpurged entries in `from..=to`.
    pub(crate) fn read(
        view: &StateView,
        after: Option<u64>,
        read: impl Fn(u64, u64) -> io::Result<Vec<Entry>>,
    ) -> io::Result<Self> {
        let (state, applied) = view.state_with_index();
        let applied = applied.unwrap_or_default();
        let commands =
            after.map(|after| read_commands(after, applied, MAX_BYTES, read)).transpose()?.flatten();
        Ok(Self { state, applied, commands })
    }
}

/// What the data directory of a stopped node holds.
pub struct SurvivingNode {
    pub state: State,
    /// The index of the last entry in `state`.
    pub applied: u64,
    /// The commands after `applied`. The last ones may not have been committed.
    pub commands: Vec<LoggedCommand>,
    /// The term and index of the last entry. Of two nodes, the one with the greater value has every committed entry that
    /// the other has.
    pub last: (u64, u64),
}

impl SurvivingNode {
    /// `read(from, to)` must return the unpurged entries in `from..=to`.
    pub(crate) fn read(
        state: State,
        applied: u64,
        last: (u64, u64),
        read: impl Fn(u64, u64) -> io::Result<Vec<Entry>>,
    ) -> io::Result<Self> {
        let commands = read_commands(applied, last.1, usize::MAX, read)?.ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "its log does not continue its state")
        })?;
        Ok(Self { state, applied, commands, last })
    }
}

/// Returns `None` if `data` is not a node's data directory. Opening the files repairs them, so this opens a copy.
pub fn read_surviving_node(data: &Path) -> io::Result<Option<SurvivingNode>> {
    if !data.is_dir() {
        return Ok(None);
    }
    let original = DataDir::create(data.to_owned())?;
    if !original.log_dir().is_dir() || !original.state_dir().is_dir() {
        return Ok(None);
    }
    let copied = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir()?;
    let copy = DataDir::create(copied.path().to_owned())?;
    for part in [DataDir::log_dir, DataDir::state_dir, DataDir::snapshots_dir] {
        if part(&original).is_dir() {
            fs::create_dir_all(part(&copy))?;
            copy_dir(&part(&original), &part(&copy))?;
        }
    }
    let snapshot = SnapshotDir::open(copy.snapshots_dir())?.newest();
    let (_, mut state, position) = ChangeStore::open(copy.state_dir(), snapshot.as_ref())?;
    let mut applied = position.applied;
    if let Some(snapshot) = snapshot.filter(|snapshot| snapshot.header().position.applied > applied) {
        (state, applied) = (snapshot.load()?, snapshot.header().position.applied);
    }
    let log = DiskLog::open(&copy.log_dir()).or_else(|_| {
        let allow_data_loss = true;
        DiskLog::repair(&copy.log_dir(), &copy.damaged_dir().join("log"), allow_data_loss)?;
        DiskLog::open(&copy.log_dir())
    })?;
    let (last, monitor) = (log.durable_position().last.max(applied).unwrap_or_default(), log.monitor());
    let applied = applied.map_or(0, |(_, index)| index);
    SurvivingNode::read(state, applied, last, |from, to| monitor.entries(from, to)).map(Some)
}

/// Returns `None` if some of the entries are no longer in the log, or if reading stopped at `max_bytes`.
fn read_commands(
    mut after: u64,
    through: u64,
    max_bytes: usize,
    read: impl Fn(u64, u64) -> io::Result<Vec<Entry>>,
) -> io::Result<Option<Vec<LoggedCommand>>> {
    let (mut commands, mut bytes) = (Vec::new(), 0);
    while after < through {
        let entries = read(after + 1, through.min(after + READ_ENTRIES))?;
        if entries.first().is_none_or(|first| first.log_id.index != after + 1) || bytes > max_bytes {
            return Ok(None);
        }
        for entry in entries {
            after = entry.log_id.index;
            if let Payload::Normal(batch) = entry.payload {
                bytes += batch.bytes().len();
                commands.extend(batch.split()?.into_iter().map(|command| (after, command)));
            }
        }
    }
    Ok(Some(commands))
}
