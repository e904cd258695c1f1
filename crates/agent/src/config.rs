//! The agent's configuration.

use std::{path::PathBuf, time::Duration};

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::render::FileFormat;
use crate::secret_file::FileAccess;

/// Default timeout of a check.
pub const DEFAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Default grace period of an application without a check.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The name under which this consumer instance acknowledges.
    pub instance: String,
    /// The directory that holds the feed cursor.
    pub state_dir: PathBuf,
    pub credentials: Vec<CredentialConfig>,
}

#[derive(Clone, Debug)]
pub struct CredentialConfig {
    pub name: String,
    pub files: Vec<OutputFile>,
    pub notify: NotifyMethod,
    /// The program that must succeed before the new value counts as in use; may be empty.
    pub check: Vec<String>,
    pub check_timeout: Duration,
    /// Without a check: how long the application may use the old value after it is notified.
    /// `None` if it is not configured, which means [`DEFAULT_GRACE`].
    pub grace: Option<Duration>,
}

#[derive(Clone, Debug, Serialize)]
pub struct OutputFile {
    pub path: PathBuf,
    pub format: FileFormat,
    /// The text with placeholders, for [`FileFormat::Template`].
    pub template: String,
    #[serde(skip)]
    pub access: FileAccess,
}

/// How to notify the application of a new value.
#[derive(Clone, Debug)]
pub enum NotifyMethod {
    None,
    Signal { to: SignalRecipient, signal: Signal },
    Hook(Vec<String>),
    Systemd { unit: String, action: UnitAction },
}

#[derive(Clone, Debug)]
pub enum SignalRecipient {
    PidFile(PathBuf),
    /// The name of a running process.
    Process(String),
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnitAction {
    Reload,
    Restart,
}

/// Warns that an acknowledgement will only prove that a file was written. Setting a grace period marks that as intended.
pub(crate) fn warn_unnotified(credential: &str, fix: &str) {
    tracing::warn!(
        credential,
        "the application is not told about new values, and its old login may be retired {DEFAULT_GRACE:?} after its files change; \
         {fix}, or set a grace period if it rereads the files by itself"
    );
}
