//! Writes secret files atomically, with the configured owner and mode.

use std::{
    fs::{self, File, Metadata, Permissions, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    libc::O_NOFOLLOW,
    unistd::{AccessFlags, access, geteuid},
};

/// A directory's lock is tried this often, with [`LOCK_RETRY_DELAY`] in between.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error("failed to write `{path}`: {error}")]
    Write { path: PathBuf, error: io::Error },
    #[error("failed to remove `{path}`: {error}")]
    Remove { path: PathBuf, error: io::Error },
    #[error("failed to access the directory `{path}`: {error}")]
    Directory { path: PathBuf, error: io::Error },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileAccess {
    pub mode: u32,
    /// `None` keeps the default owner.
    pub owner: Option<u32>,
    pub group: Option<u32>,
}

impl From<&Metadata> for FileAccess {
    fn from(metadata: &Metadata) -> Self {
        Self { mode: metadata.mode() & 0o777, owner: Some(metadata.uid()), group: Some(metadata.gid()) }
    }
}

/// Replaces the file with `text`. Returns whether anything changed.
pub fn write_if_changed(path: &Path, text: &str, access: FileAccess) -> Result<bool, SecretFileError> {
    if is_up_to_date(path, text, access) {
        return Ok(false);
    }
    let written = match replace_atomically(path, text, access) {
        Err(error) if may_modify_in_place(path, &error, access.owner) => write_in_place(path, text, access),
        replaced => replaced,
    };
    written.map_err(|error| SecretFileError::Write { path: path.to_owned(), error })?;
    Ok(true)
}

/// Replaces the file atomically or not at all, for a file whose loss would lock the process out.
pub(crate) fn replace(path: &Path, text: &str, access: FileAccess) -> Result<(), SecretFileError> {
    replace_atomically(path, text, access)
        .map_err(|error| SecretFileError::Write { path: path.to_owned(), error })
}

/// Whether [`replace`] can be expected to work: the directory is writable, and the file is not a mount of its own.
pub(crate) fn can_replace(path: &Path, metadata: &Metadata) -> bool {
    let dir = parent_dir(path);
    access(&dir, AccessFlags::W_OK).is_ok()
        && (geteuid().is_root() || geteuid().as_raw() == metadata.uid())
        && fs::metadata(&dir).is_ok_and(|dir| dir.dev() == metadata.dev())
}

/// Checks that [`write_if_changed`] could write there, without changing the file.
pub fn check_writable(path: &Path) -> Result<(), SecretFileError> {
    let (temp_path, _lock) = (temp_path_for(path), DirectoryLock::acquire(path));
    let result = create_temp_file(&temp_path);
    // A full disk may still have room for an empty file.
    let result = result.and_then(|mut file| file.write_all(b"trial").and(fs::remove_file(&temp_path)));
    let writable = match result.and_then(|()| check_rename_onto(path)) {
        Err(error) if may_modify_in_place(path, &error, None) => {
            File::options().write(true).open(path).map(drop)
        }
        result => result,
    };
    writable.map_err(|error| SecretFileError::Write { path: path.to_owned(), error })
}

/// Predicts whether the file can be replaced in a writable directory. Trying it would make applications reload.
fn check_rename_onto(path: &Path) -> io::Result<()> {
    const STICKY_BIT: u32 = 0o1000;
    let Ok(metadata) = fs::symlink_metadata(path) else { return Ok(()) };
    let dir = fs::metadata(parent_dir(path))?;
    // In a sticky directory, only root and the owners of the file and the directory may replace a file.
    let is_protected =
        dir.mode() & STICKY_BIT != 0 && ![0, metadata.uid(), dir.uid()].contains(&geteuid().as_raw());
    // `access` fails with EPERM for an immutable file, and with EACCES for a read-only one, which can still be replaced.
    if metadata.is_dir() {
        Err(Errno::EISDIR.into())
    } else if is_protected || metadata.is_file() && access(path, AccessFlags::W_OK) == Err(Errno::EPERM) {
        Err(Errno::EPERM.into())
    } else {
        Ok(())
    }
}

/// Readers see the old text or the new one, never a mix.
fn replace_atomically(path: &Path, text: &str, access: FileAccess) -> io::Result<()> {
    let (temp_path, _lock) = (temp_path_for(path), DirectoryLock::acquire(path));
    let write = || {
        let mut file = create_temp_file(&temp_path)?;
        file.write_all(text.as_bytes())?;
        if access.owner.is_some() || access.group.is_some() {
            fchown(&file, access.owner, access.group)?;
        }
        file.set_permissions(Permissions::from_mode(access.mode))?;
        file.sync_all()?;
        fs::rename(&temp_path, path)
    };
    let written = write().and_then(|()| File::open(parent_dir(path))?.sync_all());
    if written.is_err() {
        // Report the first error.
        let _ = fs::remove_file(&temp_path);
    }
    written
}

fn create_temp_file(temp_path: &Path) -> io::Result<File> {
    // Remove a temporary file left over from a crash.
    remove_if_exists(temp_path)?;
    // `create_new` never follows a symlink, and mode 0600 keeps other users out until the final mode is set.
    File::options().write(true).create_new(true).mode(0o600).open(temp_path)
}

/// Whether a file that cannot be replaced or removed may be modified in place. A mounted file may, because only an
/// administrator can mount one. In an unwritable directory, the file's owner must be allowed to know the contents.
fn may_modify_in_place(path: &Path, error: &io::Error, owner: Option<u32>) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else { return false };
    let is_other_device = fs::metadata(parent_dir(path)).is_ok_and(|dir| dir.dev() != metadata.dev());
    let is_mounted = error.kind() == io::ErrorKind::ResourceBusy;
    let is_unwritable =
        matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem);
    let is_trusted_owner = [Some(geteuid().as_raw()), Some(0), owner].contains(&Some(metadata.uid()));
    metadata.is_file() && (is_mounted || is_unwritable && (is_other_device || is_trusted_owner))
}

/// A reader may briefly see the tail of the old text, but the application is notified only after the write.
fn write_in_place(path: &Path, text: &str, access: FileAccess) -> io::Result<()> {
    let mut file = File::options().write(true).custom_flags(O_NOFOLLOW).open(path)?;
    let metadata = file.metadata()?;
    let differs = |desired: Option<u32>, actual: u32| desired.is_some_and(|desired| desired != actual);
    if differs(access.owner, metadata.uid()) || differs(access.group, metadata.gid()) {
        fchown(&file, access.owner, access.group)?;
    }
    if metadata.permissions().mode() & 0o7777 != access.mode {
        file.set_permissions(Permissions::from_mode(access.mode))?;
    }
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

/// Removes a file, or empties it if it cannot be removed. Returns whether anything changed.
pub fn remove(path: &Path) -> Result<bool, SecretFileError> {
    let removed = match remove_if_exists(path) {
        Err(error) if may_modify_in_place(path, &error, None) => truncate_file(path),
        Ok(true) => File::open(parent_dir(path)).and_then(|dir| dir.sync_all()).map(|()| true),
        other => other,
    };
    removed.map_err(|error| SecretFileError::Remove { path: path.to_owned(), error })
}

fn truncate_file(path: &Path) -> io::Result<bool> {
    let file = File::options().write(true).custom_flags(O_NOFOLLOW).open(path)?;
    if file.metadata()?.len() == 0 {
        return Ok(false);
    }
    file.set_len(0)?;
    file.sync_all()?;
    Ok(true)
}

/// Whether the file already has this text, mode and owner.
pub fn is_up_to_date(path: &Path, text: &str, access: FileAccess) -> bool {
    let Ok(metadata) = fs::symlink_metadata(path) else { return false };
    metadata.is_file()
        && metadata.permissions().mode() & 0o7777 == access.mode
        && access.owner.is_none_or(|owner| owner == metadata.uid())
        && access.group.is_none_or(|group| group == metadata.gid())
        && fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes())
}

fn remove_if_exists(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Keeps processes that share a file, such as replicas with one token, from using its temporary path at the same time.
struct DirectoryLock(File);

impl DirectoryLock {
    /// Returns `None` if the file system has no locks, or another program holds the lock for long.
    fn acquire(path: &Path) -> Option<Self> {
        let dir = File::open(parent_dir(path)).ok()?;
        for _ in 0..LOCK_ATTEMPTS {
            match dir.try_lock() {
                Ok(()) => return Some(Self(dir)),
                Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY_DELAY),
                Err(TryLockError::Error(_)) => return None,
            }
        }
        None
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly: a child being spawned inherits the descriptor and would keep the lock.
    fn drop(&mut self) {
        drop(self.0.unlock());
    }
}

/// Returns the temporary path that is written and then renamed to `path`.
fn temp_path_for(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    parent_dir(path).join(format!(".{name}.new"))
}

fn parent_dir(path: &Path) -> PathBuf {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    dir.unwrap_or(Path::new(".")).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_write_fails_if_the_path_is_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.json");
        check_writable(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(check_writable(&path).unwrap_err().to_string().contains("Is a directory"));
    }

    #[test]
    fn a_trial_write_does_not_follow_a_link_at_the_temporary_path() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("db.env"), dir.path().join("other"));
        fs::write(&other, "theirs").unwrap();
        std::os::unix::fs::symlink(&other, temp_path_for(&path)).unwrap();
        check_writable(&path).unwrap();
        assert_eq!(fs::read_to_string(&other).unwrap(), "theirs");
    }

    const PRIVATE: FileAccess = FileAccess { mode: 0o600, owner: None, group: None };

    #[test]
    fn file_is_replaced_atomically_and_only_when_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.env");
        fs::write(dir.path().join(".db.env.new"), "half").unwrap();
        assert!(write_if_changed(&path, "one", PRIVATE).unwrap());
        let first = fs::metadata(&path).unwrap();
        assert_eq!(first.permissions().mode() & 0o777, 0o600);
        assert!(!write_if_changed(&path, "one", PRIVATE).unwrap());
        assert_eq!(fs::metadata(&path).unwrap().ino(), first.ino());
        assert!(
            write_if_changed(&path, "one", FileAccess { mode: 0o640, ..PRIVATE }).unwrap(),
            "the mode differs"
        );
        assert!(write_if_changed(&path, "two", PRIVATE).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "two");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing is left over");
        assert!(remove(&path).unwrap() && !remove(&path).unwrap());
    }

    #[test]
    fn writers_that_share_a_file_never_leave_it_incomplete() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("token");
        std::thread::scope(|scope| {
            for text in ["one", "two"] {
                scope.spawn(move || {
                    for _ in 0..10 {
                        check_writable(path).unwrap();
                        replace(path, text, PRIVATE).unwrap();
                        assert_eq!(fs::read(path).unwrap().len(), 3);
                    }
                });
            }
        });
    }

    #[test]
    fn a_link_is_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("db.env"), dir.path().join("other"));
        fs::write(&other, "theirs").unwrap();
        std::os::unix::fs::symlink(&other, &path).unwrap();
        assert!(write_if_changed(&path, "theirs", PRIVATE).unwrap());
        assert!(fs::symlink_metadata(&path).unwrap().is_file());
        assert_eq!(fs::read_to_string(&other).unwrap(), "theirs");
    }

    #[test]
    fn in_place_write_keeps_the_inode_and_truncates() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db.env");
        fs::write(&path, "PASSWORD=a-long-one\n").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let before = fs::metadata(&path).unwrap().ino();
        for text in ["PASSWORD=short\n", "PASSWORD=a-longer-one-again\n"] {
            write_in_place(&path, text, PRIVATE).unwrap();
            assert!(is_up_to_date(&path, text, PRIVATE), "{:?}", fs::read_to_string(&path));
        }
        assert!(truncate_file(&path).unwrap() && !truncate_file(&path).unwrap());
        let after = fs::metadata(&path).unwrap();
        assert_eq!((after.ino(), after.len()), (before, 0), "the inode must not change");
    }

    #[test]
    fn only_irreplaceable_files_are_modified_in_place() {
        use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy, StorageFull};
        let dir = tempfile::tempdir().unwrap();
        let (path, link) = (dir.path().join("db.env"), dir.path().join("link"));
        fs::write(&path, "").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let is_allowed = |path: &Path, kind: io::ErrorKind| may_modify_in_place(path, &kind.into(), None);
        assert!(
            [PermissionDenied, ReadOnlyFilesystem, ResourceBusy].iter().all(|kind| is_allowed(&path, *kind))
        );
        assert!(!is_allowed(&path, StorageFull), "the old text would be lost");
        assert!(!is_allowed(&link, ResourceBusy) && !is_allowed(&dir.path().join("none"), PermissionDenied));
    }

    #[test]
    fn error_names_the_path_when_the_directory_is_missing() {
        let message =
            write_if_changed(Path::new("/nonexistent/db.env"), "x", PRIVATE).unwrap_err().to_string();
        assert!(message.contains("failed to write `/nonexistent/db.env`: No such file"), "{message}");
    }
}
