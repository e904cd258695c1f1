//! A node's disk: the data directory, durable file operations, free space, and the members file outside the data
//! directory.

mod data_folder;
mod files;
mod free_space;
pub(crate) mod last_members;

pub(crate) use data_folder::{DataFolder, FolderLock};
pub(crate) use files::{
    FileLength, create_folder, invalid_data, is_disk_full, preallocate, remove_if_exists, sync_folder,
    write_durably,
};
pub(crate) use free_space::FreeSpace;
