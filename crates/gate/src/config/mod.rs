//! The validated configuration of a gate.

mod error;
mod written;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

pub use error::{GateConfigError, ListenAddressError, ListenerConfigError};
pub use written::{ReadSecret, WrittenListener, parse_address};

use crate::{
    http, mcp,
    postgres::{self, LoadDatabasesError, LoginVerifier},
};
pub use crate::{
    record::KEEP,
    session::{BoxError, Callers, Limits, Listener, LoginSource, Tls},
};

#[derive(Clone, Debug)]
pub struct Config {
    /// The name under which this instance of the consumer acknowledges events.
    pub instance: String,
    /// The directory in which records are stored.
    pub state: PathBuf,
    pub keep: Duration,
    /// Where health checks and metrics are served.
    pub monitoring: Option<SocketAddr>,
    pub drain: Drain,
    pub listeners: Vec<(Listener, Protocol)>,
}

/// How long the gate keeps serving after SIGTERM, for an application that is stopped at the same time or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// The gate serves at least this long.
    pub min: Duration,
    /// The gate serves up to this long while callers are connected.
    pub max: Duration,
}

impl Default for Drain {
    fn default() -> Self {
        Self { min: Duration::ZERO, max: Duration::from_secs(10) }
    }
}

#[derive(Clone, Debug)]
pub enum Protocol {
    Postgres(Box<postgres::Settings>),
    Http(Box<http::Settings>),
    Mcp(Box<mcp::Settings>),
}

/// Checks that the MCP servers' executables exist. This is separate from validating the file, because the result
/// depends on the host.
pub fn find_programs(listeners: &[(Listener, Protocol)]) -> Result<(), GateConfigError> {
    listeners.iter().try_for_each(|(listener, protocol)| match protocol {
        Protocol::Mcp(settings) => settings
            .find_program()
            .map_err(|error| GateConfigError::in_listener(&listener.name, error.into())),
        Protocol::Postgres(_) | Protocol::Http(_) => Ok(()),
    })
}

impl LoginVerifier {
    /// Creates the verifier for the PostgreSQL listeners of a configuration.
    ///
    /// # Errors
    ///
    /// If a listener's file in the state directory cannot be read.
    pub fn load(config: &Config) -> Result<Self, LoadDatabasesError> {
        let listeners = config.listeners.iter().filter_map(|(listener, protocol)| match protocol {
            Protocol::Postgres(settings) => Some((listener, &**settings)),
            Protocol::Http(_) | Protocol::Mcp(_) => None,
        });
        Self::for_listeners(listeners, &config.state)
    }
}

impl Protocol {
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Postgres(_) => "postgres",
            Self::Http(_) => "http",
            Self::Mcp(_) => "mcp",
        }
    }
}
