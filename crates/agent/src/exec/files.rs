//! `revolve exec --files`: a private directory with one file per field and per computed variable.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use nix::libc::O_NOFOLLOW;

use crate::secret_file;
use crate::secret_file::FileAccess;
use crate::secret_file::SecretFileError;
use crate::value::CredentialValue;

const OWNER_ONLY: FileAccess = FileAccess { mode: 0o600, owner: None, group: None };
/// The subdirectory for the URLs and templates of `--env`. No credential can have this name.
const COMPUTED_SUBDIR: &str = "_env";
const OPEN_ATTEMPTS: u32 = 10;

/// The directory of field files. Dropping this value deletes those that no other process uses.
pub struct FieldFiles {
    dir: PathBuf,
    subdirs: Vec<SharedSubdir>,
    created_dir: bool,
}

impl FieldFiles {
    pub fn create(dir: &Path, credentials: &[String]) -> Result<Self, SecretFileError> {
        let dir_error = |error| SecretFileError::Directory { path: dir.to_owned(), error };
        let created_dir = !dir.exists();
        let subdirs = credentials.iter().map(|credential| SharedSubdir::open(dir, credential));
        let subdirs = subdirs.collect::<io::Result<Vec<_>>>().map_err(dir_error)?;
        let dir = fs::canonicalize(dir).map_err(dir_error)?;
        Ok(Self { dir, subdirs, created_dir })
    }

    pub fn field_path(&self, credential: &str, field: &str) -> String {
        self.dir.join(credential).join(field).display().to_string()
    }

    pub fn computed_path(&self, variable: &str) -> String {
        self.field_path(COMPUTED_SUBDIR, variable)
    }

    pub fn write(&self, value: &CredentialValue) -> Result<(), SecretFileError> {
        for (field, text) in value.fields() {
            secret_file::write_if_changed(
                Path::new(&self.field_path(&value.credential, field)),
                text,
                OWNER_ONLY,
            )?;
        }
        // A ring loses fields when its current key is revoked.
        if value.ring().is_some() {
            self.remove_except(&value.credential, |name| value.field(name).is_ok())?;
        }
        Ok(())
    }

    /// Writes the file of a computed variable, or removes it if there is no text.
    pub fn write_computed(&mut self, variable: &str, text: Option<&str>) -> Result<(), SecretFileError> {
        if self.subdirs.iter().all(|subdir| !subdir.path.ends_with(COMPUTED_SUBDIR)) {
            let subdir = SharedSubdir::open(&self.dir, COMPUTED_SUBDIR)
                .map_err(|error| SecretFileError::Directory { path: self.dir.clone(), error })?;
            self.subdirs.push(subdir);
        }
        let path = PathBuf::from(self.computed_path(variable));
        match text {
            Some(text) => secret_file::write_if_changed(&path, text, OWNER_ONLY).map(drop),
            None => secret_file::remove(&path).map(drop),
        }
    }

    pub fn remove(&self, credential: &str) -> Result<(), SecretFileError> {
        self.remove_except(credential, |_| false)
    }

    fn remove_except(&self, credential: &str, keep: impl Fn(&str) -> bool) -> Result<(), SecretFileError> {
        let dir = self.dir.join(credential);
        let dir_error = |error| SecretFileError::Directory { path: dir.clone(), error };
        for entry in fs::read_dir(&dir).map_err(dir_error)? {
            let entry = entry.map_err(dir_error)?;
            if !entry.file_name().to_str().is_some_and(&keep) {
                secret_file::remove(&entry.path())?;
            }
        }
        Ok(())
    }
}

impl Drop for FieldFiles {
    fn drop(&mut self) {
        self.subdirs.clear();
        if self.created_dir {
            // This fails if another process still has files there.
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

/// A subdirectory that several processes may use, such as an application and its cron job. Each holds a shared lock, and
/// the last one removes the files.
struct SharedSubdir {
    path: PathBuf,
    /// A file beside the subdirectory. The subdirectory itself is locked for each write.
    lock_path: PathBuf,
    lock: File,
}

impl SharedSubdir {
    fn open(parent: &Path, name: &str) -> io::Result<Self> {
        let (path, lock_path) = (parent.join(name), parent.join(format!(".{name}.lock")));
        // A process that is exiting may remove the lock file or the parent between any two of these calls.
        for _ in 0..OPEN_ATTEMPTS {
            create_private_dir(parent)?;
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false).mode(0o600).custom_flags(O_NOFOLLOW);
            let lock = match options.open(&lock_path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                result => result?,
            };
            if let Err(error) = lock.lock_shared() {
                tracing::warn!(%error, "cannot lock `{}`, so no other process may use it", path.display());
            }
            if is_at_path(&lock, &lock_path) {
                create_private_dir(&path)?;
                return Ok(Self { path, lock_path, lock });
            }
        }
        Err(io::Error::other("other processes keep removing it"))
    }
}

impl Drop for SharedSubdir {
    fn drop(&mut self) {
        // If two processes exit together, unlocking first lets one of them get the exclusive lock.
        drop(self.lock.unlock());
        if matches!(self.lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return;
        }
        // Another process may have cleaned up meanwhile, and a third one may have started since.
        if is_at_path(&self.lock, &self.lock_path)
            && let Err(error) = fs::remove_dir_all(&self.path).and_then(|()| fs::remove_file(&self.lock_path))
        {
            tracing::error!(%error, "failed to remove the secret files in `{}`", self.path.display());
        }
    }
}

fn is_at_path(file: &File, path: &Path) -> bool {
    let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    file.metadata().map(identity).is_ok_and(|own| fs::metadata(path).is_ok_and(|it| identity(it) == own))
}

fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
