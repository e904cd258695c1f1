//! Durable file operations and helpers for classifying I/O errors.

use std::{fs::File, io};

pub(crate) use history::files::{create_dir_durably, remove_if_exists, sync_dir, write_durably};

/// Whether preallocation changes the length of the file.
#[derive(Clone, Copy)]
pub(crate) enum FileLength {
    Keep,
    Extend,
}

/// Allocates disk space for the first `length` bytes of a file. Does nothing on file systems without `fallocate`, where
/// each write allocates its own space.
#[cfg(target_os = "linux")]
pub(crate) fn preallocate(file: &File, file_length: FileLength, length: u64) -> io::Result<()> {
    use nix::{
        errno::Errno,
        fcntl::{FallocateFlags, fallocate},
    };

    let flags = match file_length {
        FileLength::Keep => FallocateFlags::FALLOC_FL_KEEP_SIZE,
        FileLength::Extend => FallocateFlags::empty(),
    };
    let length = i64::try_from(length).map_err(io::Error::other)?;
    loop {
        match fallocate(file, flags, 0, length) {
            Ok(()) | Err(Errno::EOPNOTSUPP) => return Ok(()),
            // On older kernels, a signal can interrupt the call on tmpfs.
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) const fn preallocate(_: &File, _: FileLength, _: u64) -> io::Result<()> {
    Ok(())
}

/// Returns whether the error means that the disk is full. Earlier writes are then intact, and the write can be retried.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The error for bytes that do not decode.
pub(crate) fn invalid_data(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
