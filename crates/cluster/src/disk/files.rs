//! Durable file operations and helpers for classifying I/O errors.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

/// Creates a directory and syncs its parents, so that it survives a power loss.
pub(crate) fn create_dir_durably(dir: &Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|level| !level.as_os_str().is_empty() && !level.exists());
    let missing: Vec<_> = missing.collect();
    fs::create_dir_all(dir)?;
    missing.into_iter().chain([dir]).filter_map(Path::parent).try_for_each(sync_dir)
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
    File::open(dir)?.sync_all()
}

/// Writes a small file so that either the old or the new content survives a crash.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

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
