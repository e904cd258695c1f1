//! `revolve exec --files`: a private directory with one file per field and per computed variable.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use crate::secret_file;
use crate::secret_file::FileAccess;
use crate::secret_file::SecretFileError;
use crate::value::CredentialValue;

const OWNER_ONLY: FileAccess = FileAccess { mode: 0o600, owner: None, group: None };
/// The subdirectory for the URLs and templates of `--env`. No credential can have this name.
const COMPUTED_SUBDIR: &str = "_env";

/// The directory of field files. Dropping this value deletes them.
pub struct FieldFiles {
    dir: PathBuf,
    subdirs: Vec<String>,
    created_dir: bool,
}

impl FieldFiles {
    pub fn create(dir: &Path, credentials: &[String]) -> Result<Self, SecretFileError> {
        let dir_error = |error| SecretFileError::Directory { path: dir.to_owned(), error };
        let created_dir = !dir.exists();
        for credential in credentials {
            create_private_dir(&dir.join(credential)).map_err(dir_error)?;
        }
        let dir = fs::canonicalize(dir).map_err(dir_error)?;
        Ok(Self { dir, subdirs: credentials.to_vec(), created_dir })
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
        if self.subdirs.iter().all(|name| name != COMPUTED_SUBDIR) {
            let path = self.dir.join(COMPUTED_SUBDIR);
            create_private_dir(&path).map_err(|error| SecretFileError::Directory { path, error })?;
            self.subdirs.push(COMPUTED_SUBDIR.to_owned());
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
        for name in &self.subdirs {
            if let Err(error) = fs::remove_dir_all(self.dir.join(name)) {
                tracing::error!(%error, "failed to remove the secret files in `{}`", self.dir.display());
            }
        }
        if self.created_dir {
            // This fails if the program has put its own files there.
            let _ = fs::remove_dir(&self.dir);
        }
    }
}

fn create_private_dir(path: &Path) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
