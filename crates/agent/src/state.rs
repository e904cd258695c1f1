//! The agent's saved state: the feed cursor and each credential's progress. It holds no secret.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::config::OutputFile;
use crate::linked_copy::LinkedCopy;
use crate::secret_file;
use crate::secret_file::FileAccess;
use crate::secret_file::SecretFileError;

const STATE_FILE: &str = "agent.json";
const LOCK_FILE: &str = "agent.lock";
const OWNER_ONLY: FileAccess = FileAccess { mode: 0o600, owner: None, group: None };

#[derive(Debug, thiserror::Error)]
pub enum AgentStateError {
    #[error("failed to create the directory `{path}`: {error}")]
    CreateDir { path: PathBuf, error: io::Error },
    #[error("failed to lock `{path}`: {error}")]
    Lock { path: PathBuf, error: io::Error },
    #[error("another agent uses `{path}`")]
    InUse { path: PathBuf },
    #[error("failed to read `{path}`: {error}")]
    Read { path: PathBuf, error: io::Error },
    #[error("`{path}` is damaged: {error}")]
    Damaged { path: PathBuf, error: serde_json::Error },
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
    #[error(transparent)]
    Write(#[from] SecretFileError),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentState {
    /// The feed cursor: the revision up to which every event is acknowledged.
    #[serde(rename = "place")]
    pub cursor: u64,
    /// When the cluster last confirmed that the state is up to date, or 0 if it never has.
    pub confirmed_ms: u64,
    pub credentials: BTreeMap<String, CredentialState>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CredentialState {
    /// The version in the files, or `None` if no valid version exists. It is 0 for a ring without a current key.
    pub version: Option<u32>,
    /// The versions in the files, if the credential is a key ring.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ring: Option<Vec<u32>>,
    /// Whether a file is withheld because the ring has no current key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_key: bool,
    /// When the value was last changed or withdrawn.
    pub since_ms: u64,
    pub files: BTreeMap<PathBuf, FileFingerprint>,
    /// The values that were behind the symbolic links which `files` have replaced, by their paths.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub linked_copies: BTreeMap<String, LinkedCopy>,
    /// Whether the application had no usable value before this one, so that it may not be running yet.
    pub is_first: bool,
    pub step: InstallStep,
    /// When the grace period for the previous version ends, or 0 if there is none.
    #[serde(rename = "movedMs")]
    pub grace_end_ms: u64,
    /// The last error of `step`.
    pub problem: Option<String>,
}

impl CredentialState {
    /// The last error, or else a file that is no longer as the agent has written it.
    #[must_use]
    pub fn describe_problem(&self) -> Option<String> {
        // Fingerprints are saved before the files change, so they may differ during an installation.
        if self.problem.is_some() || self.step != InstallStep::Done {
            return self.problem.clone();
        }
        self.files.iter().find_map(|(path, fingerprint)| fingerprint.describe_change(path))
    }
}

/// The next step. It is saved before the files change, so that a restarted agent still notifies the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum InstallStep {
    #[serde(rename = "tell")]
    Notify,
    Check,
    #[default]
    Done,
}

/// The fingerprint of a written file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFingerprint {
    /// Digest of the contents.
    text: String,
    /// Digest of the file's configuration.
    target: String,
}

impl FileFingerprint {
    pub fn new(target: &OutputFile, text: &str) -> Self {
        // A file's configuration always serializes to JSON.
        let target = serde_json::to_string(target).unwrap_or_default();
        Self { text: sha256_hex(text.as_bytes()), target: sha256_hex(target.as_bytes()) }
    }

    /// Whether both the file's contents and its configuration are unchanged.
    pub fn is_up_to_date(&self, file: &OutputFile) -> bool {
        let has_same_fingerprint = |text: &str| *self == Self::new(file, text);
        fs::read_to_string(&file.path).is_ok_and(|text| has_same_fingerprint(&text))
    }

    pub(crate) fn matches_text(&self, text: &str) -> bool {
        sha256_hex(text.as_bytes()) == self.text
    }

    /// Whether the file at `path` has these contents.
    pub fn matches_contents(&self, path: &Path) -> bool {
        fs::read(path).is_ok_and(|bytes| sha256_hex(&bytes) == self.text)
    }

    /// Why the file at `path` may have other contents. An application may remove the file that it has read.
    pub fn describe_change(&self, path: &Path) -> Option<String> {
        let shown = path.display();
        match fs::read(path) {
            Ok(bytes) if sha256_hex(&bytes) == self.text => None,
            Ok(_) => Some(format!(
                "another program has overwritten `{shown}`; stop it from doing so, and restart the agent"
            )),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => Some(format!("failed to read `{shown}`, which may hold an old value: {error}")),
        }
    }
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// The state directory, locked so that only one agent uses it at a time.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    lock: File,
}

impl StateDir {
    /// Creates and locks the directory, and reads the state.
    pub fn open(path: &Path) -> Result<(Self, AgentState), AgentStateError> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(|error| AgentStateError::CreateDir { path: path.to_owned(), error })?;
        let lock_error = |error| AgentStateError::Lock { path: path.to_owned(), error };
        let lock = File::options().write(true).create(true).truncate(false).open(path.join(LOCK_FILE));
        let lock = lock.map_err(lock_error)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(AgentStateError::InUse { path: path.to_owned() }),
            Err(TryLockError::Error(error)) => return Err(lock_error(error)),
        }
        let state = read_state(path).unwrap_or_else(|error| {
            tracing::warn!("{error}; starting with an empty state, which is safe");
            AgentState::default()
        });
        Ok((Self { path: path.to_owned(), lock }, state))
    }

    pub fn save(&self, state: &AgentState) -> Result<(), AgentStateError> {
        secret_file::write_if_changed(
            &self.path.join(STATE_FILE),
            &(serde_json::to_string_pretty(state)? + "\n"),
            OWNER_ONLY,
        )?;
        Ok(())
    }
}

impl Drop for StateDir {
    /// Unlocks explicitly: a child being spawned inherits the descriptor and would keep the lock.
    fn drop(&mut self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(%error, "failed to unlock `{}`", self.path.display());
        }
    }
}

pub fn read_state(dir: &Path) -> Result<AgentState, AgentStateError> {
    let path = dir.join(STATE_FILE);
    match fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| AgentStateError::Damaged { path, error }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(AgentState::default()),
        Err(error) => Err(AgentStateError::Read { path, error }),
    }
}

pub fn is_locked(dir: &Path) -> bool {
    let lock = File::open(dir.join(LOCK_FILE));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_persists_and_is_locked_to_one_agent() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("a/b");
        let (state_dir, state) = StateDir::open(&path).unwrap();
        assert_eq!(state, AgentState::default());
        assert!(is_locked(&path));
        assert!(StateDir::open(&path).unwrap_err().to_string().contains("another agent uses"));
        let state = AgentState {
            cursor: 7,
            credentials: [("orders-db".into(), CredentialState::default())].into(),
            ..state
        };
        state_dir.save(&state).unwrap();
        drop(state_dir);
        assert!(!is_locked(&path));
        assert_eq!(StateDir::open(&path).unwrap().1, state);
    }

    #[test]
    fn an_overwritten_file_is_a_problem_once_the_installation_is_done() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("db.env");
        let fingerprint = FileFingerprint { text: sha256_hex(b"new"), target: String::new() };
        for (text, step, is_problem) in [
            ("new", InstallStep::Done, false),
            ("old", InstallStep::Notify, false),
            ("old", InstallStep::Done, true),
        ] {
            fs::write(&path, text).unwrap();
            let files = [(path.clone(), fingerprint.clone())].into();
            let saved = CredentialState { files, step, ..CredentialState::default() };
            assert_eq!(saved.describe_problem().is_some(), is_problem, "{text} {step:?}");
        }
    }

    #[test]
    fn damaged_state_is_reset() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join(STATE_FILE), "{\"place\": 3, \"cred").unwrap();
        assert_eq!(StateDir::open(temp.path()).unwrap().1, AgentState::default());
    }
}
