//! The errors that the agent returns to its caller.

use std::{ffi::OsString, io, path::PathBuf};

use crate::hook::HookError;
use crate::mapping::MappingError;
use crate::notify::NotifyError;
use crate::render::RenderError;
use crate::secret_file::SecretFileError;
use crate::state::AgentStateError;
use crate::value::CredentialValue;

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// An error from the cluster or the connection to it.
    #[error(transparent)]
    Client(#[from] revolve_client::Error),
    /// The caller's [`crate::Connector`] failed, for example to read a token file.
    #[error(transparent)]
    Connector(Box<dyn std::error::Error + Send + Sync>),
    #[error("the token does not belong to consumer `{consumer}`")]
    WrongConsumer { consumer: String },
    #[error("the token does not belong to a consumer")]
    NoConsumer,
    #[error("failed to determine the hostname")]
    HostName,
    #[error("no program was specified")]
    NoProgram,
    #[error("failed to start `{}`: {error}", .program.display())]
    Spawn { program: OsString, error: io::Error },
    #[error("`{path}`: {error}")]
    Template { path: PathBuf, error: RenderError },
    #[error(transparent)]
    Mapping(MappingError),
    /// `available` lists the fields of the leases. It is empty if no login was issued.
    #[error("{error}")]
    LeaseMapping { error: Box<MappingError>, available: Vec<String> },
    #[error("the program was stopped: {error}")]
    JobRevoked { error: revolve_client::Error },
    #[error("failed to parse the client certificate")]
    InvalidCertificate,
    #[error("failed to create a signing request with the client key: {error}")]
    SigningRequest { error: rcgen::Error },
    #[error("failed to read `{path}`: {error}")]
    Read { path: PathBuf, error: io::Error },
    #[error(transparent)]
    State(#[from] AgentStateError),
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error(transparent)]
    Sink(#[from] SinkError),
    #[error(transparent)]
    Supervisor(#[from] SupervisorError),
}

impl AgentError {
    /// The message with all its causes.
    pub(crate) fn chain(&self) -> String {
        let errors = std::iter::successors(Some(self as &dyn std::error::Error), |&error| error.source());
        errors.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }
}

/// Why a value could not be installed or withdrawn.
#[derive(Debug, thiserror::Error)]
pub enum SinkError {
    #[error("`{credential}` is not configured")]
    NotConfigured { credential: String },
    #[error(transparent)]
    Render(#[from] RenderError),
    #[error(transparent)]
    Mapping(#[from] MappingError),
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("cannot save the state: {0}")]
    SaveState(AgentStateError),
    #[error(transparent)]
    Notify(#[from] NotifyError),
    #[error(transparent)]
    Check(HookError),
    #[error("the program does not listen on {0} again; if it is not meant to, use `--check` or `--grace`")]
    NotListening(String),
    #[error("the program has exited")]
    ProgramExited,
}

impl SinkError {
    /// Redacts the secrets of `value` in the output of a failed hook or check.
    pub fn redact(mut self, value: &CredentialValue) -> Self {
        if let Self::Check(error) | Self::Notify(NotifyError::Hook(error)) = &mut self {
            error.redact(value);
        }
        self
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error("failed to install signal handlers: {0}")]
    Signals(io::Error),
    #[error("failed to wait for the program: {0}")]
    Wait(io::Error),
}
