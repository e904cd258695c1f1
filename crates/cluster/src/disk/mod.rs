//! A node's disk: the data directory, durable file operations, free space, and the members file outside the data
//! directory.

mod data_dir;
mod files;
mod free_space;
pub(crate) mod last_members;

pub(crate) use data_dir::{DataDir, DataDirLock};
pub(crate) use files::{
    FileLength, create_dir_durably, invalid_data, is_disk_full, preallocate, remove_if_exists, sync_dir,
    write_durably,
};
pub(crate) use free_space::FreeSpace;
