//! The interface between the feed follower and the destination of values: the agent's files, or the child process
//! of `revolve exec`.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use crate::{
    AgentError, error::SinkError, hook::CheckCommand, linked_copy::LinkedCopy, state::FileFingerprint,
    value::CredentialValue,
};

pub trait ValueSink {
    fn credentials(&self) -> Vec<String>;

    /// Returns the installed version of a credential, if any.
    fn installed(&self, credential: &str) -> Option<InstalledValue>;

    /// Returns the installed versions, if the credential is a key ring.
    fn installed_ring(&self, credential: &str) -> Option<Vec<u32>>;

    /// Whether the application needs the current key of a ring that has none.
    fn lacks_key(&self, credential: &str) -> bool;

    /// Whether installing `value` would change what the application has.
    fn is_changed_by(&self, value: &CredentialValue) -> bool;

    /// Whether the application lacks a usable value of this credential.
    fn is_missing(&self, credential: &str) -> bool;

    /// Whether an application depends on this process. Until one does, a permanent error terminates the process.
    fn is_serving(&self) -> bool;

    /// Stores values before any of them is installed, so that the application starts or restarts once, with all of
    /// them. Fails only if the configuration does not match the values.
    async fn stage(&mut self, values: &[&CredentialValue]) -> Result<(), AgentError>;

    /// Installs a value. A retry resumes at the failed step. The error goes into the acknowledgement.
    async fn install(&mut self, value: &CredentialValue) -> Result<(), SinkError>;

    /// Withdraws a revoked value that has no successor. Idempotent.
    async fn withdraw(&mut self, credential: &str) -> Result<(), SinkError>;

    /// Called if an event leaves the installed value as it is. Another process may have overwritten it in shared files.
    fn restore_files(&mut self, _credential: &str) {}

    /// Whether a change briefly interrupts the application.
    fn is_disruptive(&self, credential: &str) -> bool;

    /// How long the application may still use the previous version.
    fn remaining_grace(&self, credential: &str) -> Duration;

    /// Runs the checks again, for the credentials whose changes restart the application. Returns true if there are none.
    async fn passes_checks(&self) -> bool;

    /// The check of the installed version, if one is configured and can be expected to pass.
    fn check_command(&self, credential: &str) -> Option<CheckCommand>;

    /// The files that hold the installed version, if another tool may manage them too.
    fn written_files(&self, _credential: &str) -> BTreeMap<PathBuf, FileFingerprint> {
        BTreeMap::new()
    }

    /// The values that were behind the symbolic links which those files have replaced.
    fn linked_copies(&self, _credential: &str) -> Option<&BTreeMap<String, LinkedCopy>> {
        None
    }

    /// Inspects the application's sockets. If it should listen and never has, restarts its grace period.
    fn observe_sockets(&mut self, _should_listen: bool) {}

    fn has_listened(&self) -> bool {
        false
    }

    /// Whether the application has just started and may be a short command, which a restart would run twice.
    fn may_finish_soon(&self) -> bool {
        false
    }

    /// What an acknowledgement of the installed value rests on.
    fn ack_basis(&self, credential: &str) -> AckBasis;

    /// Records that every event up to `cursor` is acknowledged, and when the cluster last confirmed the values in use.
    fn record_cursor(&mut self, cursor: u64, confirmed_ms: u64);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstalledValue {
    pub version: u32,
    /// Whether the application has switched to this version.
    pub is_in_use: bool,
}

/// What shows that the application has switched, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AckBasis {
    GraceElapsed,
    ProcessAlive,
    PortListening,
    CheckPassed,
}

impl AckBasis {
    /// The `detail` of the acknowledgement.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::GraceElapsed => "grace-elapsed",
            Self::ProcessAlive => "process-alive",
            Self::PortListening => "port-listening",
            Self::CheckPassed => "check-passed",
        }
    }
}
