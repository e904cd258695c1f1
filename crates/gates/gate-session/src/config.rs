//! The settings of a listener that do not depend on its protocol.

use std::{net::SocketAddr, time::Duration};

use secrecy::SecretString;

/// An error that is only displayed, such as the reason why a file could not be loaded.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone, Debug)]
pub struct ListenerConfig {
    pub name: String,
    /// `None` for a listener that is only used with `--stdio`.
    pub listen: Option<SocketAddr>,
    pub login: LoginSource,
    pub callers: CallerAuth,
    pub limits: TaskLimits,
    /// Whether records include literals, query strings and arguments.
    pub record_literals: bool,
    pub tls: Option<ListenerTls>,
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
pub enum CallerAuth {
    /// `username` is empty where the protocol needs none.
    Password { username: String, password: SecretString },
    /// With a lease, an empty list means the identities of the lease's template.
    Identities { identities: Vec<String> },
}

/// Limits that apply to each task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskLimits {
    pub rows: Option<u64>,
    pub bytes: Option<u64>,
    pub requests_per_minute: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct ListenerTls {
    pub files: tls::CertificateFiles,
    /// Whether the listener requests a client certificate.
    pub client_certificates: bool,
}

impl ListenerConfig {
    /// Creates a listener without TLS or limits.
    #[must_use]
    pub fn new(name: &str, login: LoginSource, callers: CallerAuth) -> Self {
        Self {
            name: name.to_owned(),
            listen: None,
            login,
            callers,
            limits: TaskLimits::default(),
            record_literals: false,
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
    pub fn listens_on(&self, host: &str, port: u16) -> bool {
        let Some(address) = self.listen.filter(|address| address.port() == port) else { return false };
        let is_wildcard = address.ip().is_unspecified();
        match host.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) if ip.is_unspecified() => is_wildcard || address.ip().is_loopback(),
            Ok(ip) => ip.to_canonical() == address.ip() || (is_wildcard && ip.is_loopback()),
            Err(_) => host.eq_ignore_ascii_case("localhost") && (is_wildcard || address.ip().is_loopback()),
        }
    }
}
