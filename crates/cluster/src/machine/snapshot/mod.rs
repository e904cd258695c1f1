//! Snapshots: the file format, the snapshot directory, and transfers from other nodes.

mod file;
mod folder;
mod transfer;

pub(crate) use file::{Frame, SnapshotFile};
pub(crate) use folder::SnapshotFolder;
