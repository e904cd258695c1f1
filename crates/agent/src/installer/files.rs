//! Checks and removes the files of one credential. A symbolic link is never removed here, because the agent did not
//! write it, and the next installation would no longer notice that the application may read its destination.

use std::{collections::BTreeSet, path::PathBuf};

use crate::{
    config::{CredentialConfig, OutputFile},
    secret_file::{self, SecretFileError},
    state::CredentialState,
};

pub(super) fn check_links(credential: &CredentialConfig) -> Result<(), SecretFileError> {
    credential.files.iter().try_for_each(|file| secret_file::check_link(&file.path))
}

pub(super) fn remove_revoked_files(
    saved: &CredentialState,
    credential: &CredentialConfig,
) -> Result<(), SecretFileError> {
    let paths = saved.files.keys().chain(credential.files.iter().map(|file| &file.path));
    for path in paths.collect::<BTreeSet<&PathBuf>>() {
        if !path.is_symlink() && secret_file::remove(path)? {
            let name = credential.name.as_str();
            tracing::warn!(credential = name, path = %path.display(), "removed: the value is revoked");
        }
    }
    Ok(())
}

/// Removes obsolete files, unless another program has changed them.
pub(super) fn remove_obsolete_files(saved: &CredentialState, configured: &[OutputFile]) {
    for (path, fingerprint) in &saved.files {
        let is_obsolete = configured.iter().all(|file| file.path != *path);
        if is_obsolete && !path.is_symlink() && fingerprint.matches_contents(path) {
            match secret_file::remove(path) {
                Ok(_) => tracing::info!(path = %path.display(), "removed: it is no longer configured"),
                Err(error) => tracing::error!("{error}"),
            }
        }
    }
}
