//! Keeps the renewed versions of certificate files that cannot be changed in place.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use sha2::{Digest as _, Sha256};

use crate::secret_file::{self, FileAccess};

/// A directory of renewed certificates. What cannot be saved there is kept in memory, so that a running process never
/// loses its access. The files hold no secrets.
#[derive(Debug, Default)]
pub struct RenewedFiles {
    dir: Option<PathBuf>,
    unsaved: Mutex<BTreeMap<String, String>>,
}

impl RenewedFiles {
    /// The directory is created when it is first needed.
    #[must_use]
    pub fn in_dir(dir: PathBuf) -> Self {
        Self { dir: Some(dir), unsaved: Mutex::default() }
    }

    /// Returns the renewed version of the file at `original`, if there is one.
    pub fn replacement_of(&self, original: &Path) -> io::Result<Option<String>> {
        Ok(self.read(&Self::name_for(original)?))
    }

    /// The name is a hash of the original's contents, so a file that an operator replaces takes precedence again, and
    /// clients of several clusters can share a directory.
    pub(crate) fn name_for(original: &Path) -> io::Result<String> {
        Ok(format!("{}.pem", hex::encode(&Sha256::digest(fs::read(original)?)[..8])))
    }

    pub(crate) fn read(&self, name: &str) -> Option<String> {
        let unsaved = self.unsaved().get(name).cloned();
        unsaved.or_else(|| fs::read_to_string(self.dir.as_ref()?.join(name)).ok())
    }

    /// Returns an error if the text is kept only in memory.
    pub(crate) fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let saved = self.save(name, text);
        if saved.is_ok() {
            self.unsaved().remove(name);
        } else {
            self.unsaved().insert(name.to_owned(), text.to_owned());
        }
        saved
    }

    fn save(&self, name: &str, text: &str) -> io::Result<()> {
        let dir = self.dir.as_ref().ok_or_else(|| io::Error::other("there is no state directory"))?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created
            .map_err(|error| io::Error::other(format!("failed to create `{}`: {error}", dir.display())))?;
        let access = FileAccess { mode: 0o600, ..FileAccess::default() };
        secret_file::write_if_changed(&dir.join(name), text, access).map(drop).map_err(io::Error::other)
    }

    fn unsaved(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.unsaved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renewal_outlives_the_process_if_it_can_be_saved_and_yields_to_a_new_original() {
        let dir = tempfile::tempdir().unwrap();
        let original = dir.path().join("app.pem");
        for (state_dir, is_saved) in [(dir.path().join("state"), true), (original.join("state"), false)] {
            fs::write(&original, "first").unwrap();
            let files = RenewedFiles::in_dir(state_dir.clone());
            let written = files.write(&RenewedFiles::name_for(&original).unwrap(), "renewed");
            assert_eq!(written.is_ok(), is_saved);
            assert_eq!(files.replacement_of(&original).unwrap().as_deref(), Some("renewed"));
            assert_eq!(
                RenewedFiles::in_dir(state_dir).replacement_of(&original).unwrap().is_some(),
                is_saved
            );
            fs::write(&original, "second").unwrap();
            assert_eq!(files.replacement_of(&original).unwrap(), None);
        }
    }
}
