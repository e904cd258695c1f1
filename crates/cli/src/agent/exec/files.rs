//! The option `--files` of `revolve exec`: a private folder with one file for each field and for each computed variable.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::agent::{
    value::Value,
    write::{self, Access},
};

const PRIVATE: Access = Access { mode: 0o600, owner: None, group: None };
/// The subfolder for the URLs and templates of `--env`. No credential can have this name.
const COMPUTED: &str = "_env";

/// The folder of field files. Dropping it deletes them.
pub struct FieldFiles {
    folder: PathBuf,
    subfolders: Vec<String>,
    was_made: bool,
}

impl FieldFiles {
    pub fn make(folder: &Path, credentials: &[String]) -> Result<Self> {
        let unusable = || format!("the folder `{}` cannot be used", folder.display());
        let was_made = !folder.exists();
        for credential in credentials {
            create_private(&folder.join(credential)).with_context(unusable)?;
        }
        let folder = fs::canonicalize(folder).with_context(unusable)?;
        Ok(Self { folder, subfolders: credentials.to_vec(), was_made })
    }

    pub fn path(&self, credential: &str, field: &str) -> String {
        self.folder.join(credential).join(field).display().to_string()
    }

    pub fn computed_path(&self, variable: &str) -> String {
        self.path(COMPUTED, variable)
    }

    pub fn write(&self, value: &Value) -> Result<()> {
        for (field, text) in value.fields() {
            write::put(Path::new(&self.path(&value.credential, field)), text, PRIVATE)?;
        }
        Ok(())
    }

    /// Writes the file of a computed variable, or removes it if there is no text.
    pub fn write_computed(&mut self, variable: &str, text: Option<&str>) -> Result<()> {
        if self.subfolders.iter().all(|name| name != COMPUTED) {
            create_private(&self.folder.join(COMPUTED))?;
            self.subfolders.push(COMPUTED.to_owned());
        }
        let path = PathBuf::from(self.computed_path(variable));
        match text {
            Some(text) => write::put(&path, text, PRIVATE).map(drop),
            None => write::remove(&path).map(drop),
        }
    }

    pub fn remove(&self, credential: &str) -> Result<()> {
        for entry in fs::read_dir(self.folder.join(credential))? {
            write::remove(&entry?.path())?;
        }
        Ok(())
    }
}

impl Drop for FieldFiles {
    fn drop(&mut self) {
        for name in &self.subfolders {
            if let Err(error) = fs::remove_dir_all(self.folder.join(name)) {
                tracing::error!(%error, "the values in `{}` cannot be removed", self.folder.display());
            }
        }
        if self.was_made {
            // The program may have put a file of its own there.
            let _ = fs::remove_dir(&self.folder);
        }
    }
}

fn create_private(path: &Path) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
