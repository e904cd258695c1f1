//! The checked configuration of a gate.

mod written;

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use secrecy::SecretString;

pub use written::{ReadSecret, WrittenListener, parse_address};

use crate::{http, mcp, postgres};

/// How long records stay, unless `keep` says otherwise.
pub const KEEP: Duration = Duration::from_secs(30 * 24 * 3600);

#[derive(Clone, Debug)]
pub struct Config {
    /// The name under which this copy of the consumer acknowledges.
    pub instance: String,
    /// The folder of the records.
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
    /// In any case.
    pub min: Duration,
    /// While callers are connected.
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
    /// None for one that is only used with `--stdio`.
    pub listen: Option<SocketAddr>,
    pub login: LoginSource,
    pub callers: Callers,
    pub limits: Limits,
    /// Whether records have literals, query strings and arguments.
    pub literals: bool,
    pub tls: Option<Tls>,
    /// How long it goes on without the cluster; None for ever.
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
    /// With a lease, no identities stand for those of its template.
    Proven { identities: Vec<String> },
}

/// For each task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub rows: Option<u64>,
    pub bytes: Option<u64>,
    pub requests_per_minute: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Tls {
    pub files: tls::Files,
    /// Whether callers are asked for a certificate.
    pub client_certificates: bool,
}

#[derive(Clone, Debug)]
pub enum Protocol {
    Postgres(Box<postgres::Settings>),
    Http(Box<http::Settings>),
    Mcp(Box<mcp::Settings>),
}

/// Apart from the check of the file, because it depends on the machine.
pub fn find_programs(listeners: &[(Listener, Protocol)]) -> Result<(), String> {
    listeners.iter().try_for_each(|(listener, protocol)| match protocol {
        Protocol::Mcp(it) => {
            it.find_program().map_err(|problem| format!("listener `{}`: {problem}", listener.name))
        }
        Protocol::Postgres(_) | Protocol::Http(_) => Ok(()),
    })
}

impl Listener {
    /// Plain and without limits.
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

    /// Whether a connection to this host and port would come back here, as far as that shows without asking for names.
    #[must_use]
    pub fn is_at(&self, host: &str, port: u16) -> bool {
        let Some(own) = self.listen.filter(|own| own.port() == port) else { return false };
        let is_everywhere = own.ip().is_unspecified();
        match host.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) if ip.is_unspecified() => is_everywhere || own.ip().is_loopback(),
            Ok(ip) => ip.to_canonical() == own.ip() || (is_everywhere && ip.is_loopback()),
            Err(_) => host.eq_ignore_ascii_case("localhost") && (is_everywhere || own.ip().is_loopback()),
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
