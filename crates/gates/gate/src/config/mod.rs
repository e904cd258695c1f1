//! The validated configuration of a gate.

mod error;
mod raw;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

pub use error::{GateConfigError, ListenAddressError, ListenerConfigError};
pub use raw::{RawListener, ReadSecret, parse_address};

use crate::{
    http, mcp,
    postgres::{self, LoadDatabasesError, LoginVerifier},
};
pub use crate::{
    record::DEFAULT_RECORD_RETENTION,
    session::{BoxError, CallerAuth, ListenerConfig, ListenerTls, LoginSource, TaskLimits},
};

#[derive(Clone, Debug)]
pub struct GateConfig {
    /// The name under which this instance of the consumer acknowledges events.
    pub instance: String,
    /// The directory in which records are stored.
    pub state_dir: PathBuf,
    pub record_retention: Duration,
    /// Where health checks and metrics are served.
    pub monitoring: Option<SocketAddr>,
    pub drain: DrainConfig,
    pub listeners: Vec<(ListenerConfig, ProtocolSettings)>,
}

/// How long the gate keeps serving after SIGTERM, for an application that is stopped at the same time or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainConfig {
    /// The gate serves at least this long.
    pub min: Duration,
    /// The gate serves up to this long while callers are connected.
    pub max: Duration,
}

impl Default for DrainConfig {
    fn default() -> Self {
        Self { min: Duration::ZERO, max: Duration::from_secs(10) }
    }
}

#[derive(Clone, Debug)]
pub enum ProtocolSettings {
    Postgres(Box<postgres::PostgresSettings>),
    Http(Box<http::HttpSettings>),
    Mcp(Box<mcp::McpSettings>),
}

/// Checks that the MCP servers' executables exist. This is separate from validating the file, because the result
/// depends on the host.
pub fn check_executables(listeners: &[(ListenerConfig, ProtocolSettings)]) -> Result<(), GateConfigError> {
    listeners.iter().try_for_each(|(listener, protocol)| match protocol {
        ProtocolSettings::Mcp(settings) => settings
            .check_executable()
            .map_err(|error| GateConfigError::in_listener(&listener.name, error.into())),
        ProtocolSettings::Postgres(_) | ProtocolSettings::Http(_) => Ok(()),
    })
}

impl LoginVerifier {
    /// Creates the verifier for the PostgreSQL listeners of a configuration.
    ///
    /// # Errors
    ///
    /// If a listener's file in the state directory cannot be read.
    pub fn load(config: &GateConfig) -> Result<Self, LoadDatabasesError> {
        let listeners = config.listeners.iter().filter_map(|(listener, protocol)| match protocol {
            ProtocolSettings::Postgres(settings) => Some((listener, &**settings)),
            ProtocolSettings::Http(_) | ProtocolSettings::Mcp(_) => None,
        });
        Self::for_listeners(listeners, &config.state_dir)
    }
}

impl ProtocolSettings {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Postgres(_) => "postgres",
            Self::Http(_) => "http",
            Self::Mcp(_) => "mcp",
        }
    }
}
