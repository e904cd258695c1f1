//! The `postgres` section of a listener.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use serde::Deserialize;

use super::failover::LastPrimary;
use crate::session::{ListenerConfig, LoginSource, TlsConfigError, UpstreamLogin, upstream_tls_config};

const DEFAULT_PORT: u16 = 5432;
/// The TCP connect timeout for a host when there are others to try.
const FAILOVER_DIAL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct PostgresSettings {
    /// `host:port`, or a comma-separated list of them. Overrides the target's servers.
    pub upstream: Option<String>,
    /// By default `disable` for a loopback address without `cacert`, and otherwise `verify-full`.
    pub sslmode: Option<SslMode>,
    pub cacert: Option<PathBuf>,
    /// Whether statements are checked against the policies and recorded. If false, they are only counted.
    pub judge: bool,
    #[serde(skip)]
    tls: OnceLock<Arc<ClientConfig>>,
    #[serde(skip)]
    pub(super) last_primary: Arc<LastPrimary>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SslMode {
    Disable,
    /// Encrypted, but the certificate is not verified.
    Require,
    VerifyFull,
}

/// The `postgres` section is invalid, or cannot be used with a login.
#[derive(Debug, thiserror::Error)]
pub enum PostgresSettingsError {
    #[error("`postgres` needs a `credential` or a `lease`")]
    MissingLogin,
    #[error("`postgres.upstream` must be `host:port`, or a comma-separated list of them")]
    InvalidUpstream,
    #[error("`postgres.upstream` is the listener itself; name the server")]
    UpstreamIsListener,
    #[error("`postgres.cacert` is read only with `sslmode: verify-full`")]
    UnusedCacert,
    #[error("`postgres.cacert`: {0}")]
    InvalidCacert(TlsConfigError),
    #[error("the login is for `{engine}`, not for PostgreSQL")]
    WrongEngine { engine: String },
    #[error("the login names no host, and `postgres.upstream` is not set")]
    MissingHost,
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
}

/// Where and how the upstream is reached.
#[derive(Clone)]
pub(super) struct UpstreamRoute {
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ClientConfig>>,
    /// Whether the server's identity is certain. Only then may it request a weaker method than SCRAM.
    pub is_trusted: bool,
    pub dial_timeout: Option<Duration>,
}

impl UpstreamRoute {
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl Default for PostgresSettings {
    fn default() -> Self {
        Self {
            upstream: None,
            sslmode: None,
            cacert: None,
            judge: true,
            tls: OnceLock::new(),
            last_primary: Arc::default(),
        }
    }
}

impl PostgresSettings {
    /// Validates the settings, and resolves relative paths against `directory`.
    ///
    /// # Errors
    ///
    /// If a field is invalid. The error names the field.
    pub fn validate(
        &mut self,
        listener: &ListenerConfig,
        directory: &Path,
    ) -> Result<(), PostgresSettingsError> {
        if matches!(listener.login, LoginSource::None) {
            return Err(PostgresSettingsError::MissingLogin);
        }
        if let Some(upstream) = &self.upstream {
            let servers = parse_servers(upstream).ok_or(PostgresSettingsError::InvalidUpstream)?;
            if servers.iter().any(|(host, port)| listener.listens_on(host, *port)) {
                return Err(PostgresSettingsError::UpstreamIsListener);
            }
        }
        if let Some(cacert) = &mut self.cacert {
            if self.sslmode.is_some_and(|mode| mode != SslMode::VerifyFull) {
                return Err(PostgresSettingsError::UnusedCacert);
            }
            *cacert = directory.join(&*cacert);
            self.tls_config().map_err(PostgresSettingsError::InvalidCacert)?;
        }
        Ok(())
    }

    /// Returns at least one route: those in `upstream`, or else the target's host followed by its standbys.
    pub(super) fn routes(&self, login: &UpstreamLogin) -> Result<Vec<UpstreamRoute>, PostgresSettingsError> {
        if let Some(engine) = login.field("engine").filter(|engine| *engine != "postgres") {
            return Err(PostgresSettingsError::WrongEngine { engine: engine.to_owned() });
        }
        let port = login.field("port").and_then(|port| port.parse().ok()).unwrap_or(DEFAULT_PORT);
        let servers = match &self.upstream {
            Some(upstream) => parse_servers(upstream),
            None => login.field("host").map(|host| {
                let standbys = login.field("standbys").and_then(parse_servers).unwrap_or_default();
                [vec![(host, port)], standbys].concat()
            }),
        }
        .ok_or(PostgresSettingsError::MissingHost)?;
        let dial_timeout = (servers.len() > 1).then_some(FAILOVER_DIAL_TIMEOUT);
        servers.into_iter().map(|(host, port)| self.route_to(host, port, dial_timeout)).collect()
    }

    fn route_to(
        &self,
        host: &str,
        port: u16,
        dial_timeout: Option<Duration>,
    ) -> Result<UpstreamRoute, PostgresSettingsError> {
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let default_mode =
            if is_loopback && self.cacert.is_none() { SslMode::Disable } else { SslMode::VerifyFull };
        let mode = self.sslmode.unwrap_or(default_mode);
        let tls = (mode != SslMode::Disable).then(|| self.tls_config()).transpose()?;
        Ok(UpstreamRoute {
            host: host.to_owned(),
            port,
            tls,
            is_trusted: is_loopback || mode == SslMode::VerifyFull,
            dial_timeout,
        })
    }

    fn tls_config(&self) -> Result<Arc<ClientConfig>, TlsConfigError> {
        if let Some(config) = self.tls.get() {
            return Ok(Arc::clone(config));
        }
        let config = match self.sslmode {
            Some(SslMode::Require) => tls::AnyHostVerifier::default().into_client_config()?,
            Some(SslMode::Disable | SslMode::VerifyFull) | None => {
                upstream_tls_config(self.cacert.as_deref())?
            }
        };
        Ok(Arc::clone(self.tls.get_or_init(|| Arc::new(config))))
    }
}

fn parse_servers(text: &str) -> Option<Vec<(&str, u16)>> {
    text.split(',').map(|server| parse_host_and_port(server.trim())).collect()
}

fn parse_host_and_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host).ok()?;
    Some((host, port.parse().ok().filter(|port| *port != 0)?))
}
