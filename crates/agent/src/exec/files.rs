//! `revolve exec --files`: a private directory with one file per field and per computed variable.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use crate::{
    value::Value,
    write::{self, Access, SecretFileError},
};

const PRIVATE: Access = Access { mode: 0o600, owner: None, group: None };
/// The subdirectory for the URLs and templates of `--env`. No credential can have this name.
const COMPUTED: &str = "_env";

/// The directory of field files. Dropping this value deletes them.
pub struct FieldFiles {
    folder: PathBuf,
    subfolders: Vec<String>,
    was_made: bool,
}

impl FieldFiles {
    pub fn make(dir: &Path, credentials: &[String]) -> Result<Self, SecretFileError> {
        let dir_error = |error| SecretFileError::Directory { path: dir.to_owned(), error };
        let was_made = !dir.exists();
        for credential in credentials {
            create_private(&dir.join(credential)).map_err(dir_error)?;
        }
        let dir = fs::canonicalize(dir).map_err(dir_error)?;
        Ok(Self { folder: dir, subfolders: credentials.to_vec(), was_made })
    }

    pub fn path(&self, credential: &str, field: &str) -> String {
        self.folder.join(credential).join(field).display().to_string()
    }

    pub fn computed_path(&self, variable: &str) -> String {
        self.path(COMPUTED, variable)
    }

    pub fn write(&self, value: &Value) -> Result<(), SecretFileError> {
        for (field, text) in value.fields() {
            write::put(Path::new(&self.path(&value.credential, field)), text, PRIVATE)?;
        }
        Ok(())
    }

    /// Writes the file of a computed variable, or removes it if there is no text.
    pub fn write_computed(&mut self, variable: &str, text: Option<&str>) -> Result<(), SecretFileError> {
        if self.subfolders.iter().all(|name| name != COMPUTED) {
            let path = self.folder.join(COMPUTED);
            create_private(&path).map_err(|error| SecretFileError::Directory { path, error })?;
            self.subfolders.push(COMPUTED.to_owned());
        }
        let path = PathBuf::from(self.computed_path(variable));
        match text {
            Some(text) => write::put(&path, text, PRIVATE).map(drop),
            None => write::remove(&path).map(drop),
        }
    }

    pub fn remove(&self, credential: &str) -> Result<(), SecretFileError> {
        let dir = self.folder.join(credential);
        let dir_error = |error| SecretFileError::Directory { path: dir.clone(), error };
        for entry in fs::read_dir(&dir).map_err(dir_error)? {
            write::remove(&entry.map_err(dir_error)?.path())?;
        }
        Ok(())
    }
}

impl Drop for FieldFiles {
    fn drop(&mut self) {
        for name in &self.subfolders {
            if let Err(error) = fs::remove_dir_all(self.folder.join(name)) {
                tracing::error!(%error, "failed to remove the secret files in `{}`", self.folder.display());
            }
        }
        if self.was_made {
            // This fails if the program has put its own files there.
            let _ = fs::remove_dir(&self.folder);
        }
    }
}

fn create_private(path: &Path) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
