//! The validated configuration of a gate.

mod error;
mod written;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use secrecy::SecretString;

pub use error::{BoxError, GateConfigError, ListenAddressError, ListenerConfigError};
pub use written::{ReadSecret, WrittenListener, parse_address};

use crate::{http, mcp, postgres};

/// How long records are kept, unless `keep` is set.
pub const KEEP: Duration = Duration::from_secs(30 * 24 * 3600);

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
pub struct Listener {
    pub name: String,
    /// `None` for a listener that is only used with `--stdio`.
    pub listen: Option<SocketAddr>,
    pub login: LoginSource,
    pub callers: Callers,
    pub limits: Limits,
    /// Whether records include literals, query strings and arguments.
    pub literals: bool,
    pub tls: Option<Tls>,
    /// How long the listener keeps serving while the cluster is unreachable. `None` means no limit.
    pub max_stale: Option<Duration>,
}

/// Where the login for the upstream comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginSource {
    None,
    Credential(String),
    Lease { target: String, role: String },
}

#[derive(Clone, Debug)]
pub enum Callers {
    /// `username` is empty where the protocol needs none.
    Password { username: String, password: SecretString },
    /// With a lease, an empty list means the identities of the lease's template.
    Proven { identities: Vec<String> },
}

/// Limits that apply to each task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub rows: Option<u64>,
    pub bytes: Option<u64>,
    pub requests_per_minute: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Tls {
    pub files: tls::Files,
    /// Whether the listener requests a client certificate.
    pub client_certificates: bool,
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

impl Listener {
    /// Creates a listener without TLS or limits.
    #[must_use]
    pub fn new(name: &str, login: LoginSource, callers: Callers) -> Self {
        Self {
            name: name.to_owned(),
            listen: None,
            login,
            callers,
            limits: Limits::default(),
            literals: false,
            tls: None,
            max_stale: None,
        }
    }

    #[must_use]
    pub fn credential(&self) -> Option<&str> {
        match &self.login {
            LoginSource::Credential(name) => Some(name),
            LoginSource::None | LoginSource::Lease { .. } => None,
        }
    }

    /// Whether a connection to this host and port would reach this listener, as far as can be told without DNS.
    #[must_use]
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        let Some(own) = self.listen.filter(|own| own.port() == port) else { return false };
        let is_wildcard = own.ip().is_unspecified();
        match host.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) if ip.is_unspecified() => is_wildcard || own.ip().is_loopback(),
            Ok(ip) => ip.to_canonical() == own.ip() || (is_wildcard && ip.is_loopback()),
            Err(_) => host.eq_ignore_ascii_case("localhost") && (is_wildcard || own.ip().is_loopback()),
        }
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
