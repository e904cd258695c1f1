//! Snapshots: the file format, the snapshot directory, and transfers from other nodes.

mod directory;
mod file;
mod transfer;

pub(crate) use directory::SnapshotDir;
pub(crate) use file::{SnapshotFile, SnapshotFrame};
