//! The `mcp` section of a listener.

use std::{
    collections::BTreeMap,
    fmt,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use document::Span;
use reqwest::{Client, Url, redirect};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    http::{
        CallerSettings, CallerSettingsError, HeaderSettingsError, HeaderTemplates, LoginTemplateError,
        UpstreamUrlError, check_template, check_url,
    },
    postgres,
    session::{BoxError, ListenerConfig, LoginSource, TlsConfigError, upstream_tls_config},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct McpSettings {
    pub(super) command: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) max_processes: u16,
    url: Option<String>,
    pub(super) headers: HeaderTemplates,
    cacert: Option<PathBuf>,
    /// Allows a `url` on another host without TLS.
    insecure_plaintext: bool,
    /// For each tool that takes SQL, the path of that argument.
    pub(super) sql: BTreeMap<String, String>,
    /// How the gate connects to the database, whose catalog it needs to analyze SQL.
    pub(super) postgres: postgres::PostgresSettings,
    /// The time limit of one call.
    #[serde(deserialize_with = "duration")]
    pub(super) timeout: Duration,
    pub(super) callers: CallerSettings,
    /// The working directory of the command.
    #[serde(skip)]
    pub(super) working_dir: PathBuf,
    #[serde(skip)]
    pub(super) endpoint: Option<(Client, Url)>,
}

#[derive(Debug, thiserror::Error)]
pub enum McpSettingsError {
    #[error("`mcp`: {0}")]
    WorkingDirectory(std::io::Error),
    #[error("`mcp` needs either `command` or `url`")]
    NotOneServer,
    #[error("`mcp.timeout` and `mcp.maxProcesses` cannot be 0")]
    ZeroLimit,
    #[error("`mcp.sql` needs `credential` or `lease`, for reading the catalog of the database")]
    SqlWithoutLogin,
    #[error("`mcp`: {0}")]
    Postgres(postgres::PostgresSettingsError),
    #[error("`mcp.callers`: {0}")]
    InvalidCallers(CallerSettingsError),
    #[error("`mcp.command`: `{0}` is missing or not executable")]
    NotExecutable(String),
    #[error("`mcp.command`: `{0}` is not on the `PATH`; install it, or write its path")]
    NotOnPath(String),
    #[error("`mcp.headers` and `mcp.cacert` go with `url`; a command gets its secrets from `env`")]
    HeadersWithCommand,
    #[error("`mcp.command` has a placeholder, but every user can read arguments; use `env`")]
    PlaceholderInCommand,
    #[error("`mcp.env` has a name that is empty or has `=` in it")]
    InvalidEnvName,
    #[error("`mcp.env`: `{name}` {error}")]
    InvalidEnvTemplate { name: String, error: LoginTemplateError },
    #[error("`mcp.env` goes with `command`; a server at a `url` gets its secrets from `headers`")]
    EnvWithUrl,
    #[error("`mcp.url` has a placeholder, but URLs get into logs; use `headers`")]
    PlaceholderInUrl,
    #[error("`mcp.url` {0}")]
    InvalidUrl(UpstreamUrlError),
    #[error("`mcp.url` is the listener itself; name the server")]
    UrlIsListener,
    #[error("`mcp.url`: {0}")]
    HttpClient(BoxError),
    #[error("`mcp.headers`: {0}")]
    InvalidHeaders(HeaderSettingsError),
    #[error("`mcp.cacert`: {0}")]
    InvalidCacert(TlsConfigError),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

impl McpSettings {
    pub fn check(&mut self, listener: &ListenerConfig, directory: &Path) -> Result<(), McpSettingsError> {
        self.working_dir =
            std::path::absolute(directory.join(".")).map_err(McpSettingsError::WorkingDirectory)?;
        match (self.command.is_empty(), self.url.clone()) {
            (false, None) => self.check_command(listener)?,
            (true, Some(url)) => self.check_url(&url, listener)?,
            _ => return Err(McpSettingsError::NotOneServer),
        }
        if self.timeout.is_zero() || self.max_processes == 0 {
            return Err(McpSettingsError::ZeroLimit);
        }
        if !self.sql.is_empty() {
            if listener.login == LoginSource::None {
                return Err(McpSettingsError::SqlWithoutLogin);
            }
            self.postgres.validate(listener, directory).map_err(McpSettingsError::Postgres)?;
        }
        self.callers.check(listener).map_err(McpSettingsError::InvalidCallers)
    }

    /// Checks that the executable of `command` exists on this host.
    pub fn check_executable(&self) -> Result<(), McpSettingsError> {
        let Some(program) = self.command.first() else { return Ok(()) };
        let is_executable = |file: &Path| {
            file.metadata()
                .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
        };
        if program.contains('/') {
            let error = || McpSettingsError::NotExecutable(program.clone());
            return is_executable(Path::new(program)).then_some(()).ok_or_else(error);
        }
        let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let path = match self.env.get("PATH") {
            // A placeholder cannot be filled in without a login.
            Some(configured) if configured.contains("{{") => return Ok(()),
            Some(configured) => configured.into(),
            None => path,
        };
        let is_found = std::env::split_paths(&path)
            .any(|directory| is_executable(&self.working_dir.join(directory).join(program)));
        is_found.then_some(()).ok_or_else(|| McpSettingsError::NotOnPath(program.clone()))
    }

    fn check_command(&mut self, listener: &ListenerConfig) -> Result<(), McpSettingsError> {
        if !self.headers.is_empty() || self.cacert.is_some() {
            return Err(McpSettingsError::HeadersWithCommand);
        }
        if self.command.iter().any(|word| word.contains("{{")) {
            return Err(McpSettingsError::PlaceholderInCommand);
        }
        if self.command[0].contains('/') {
            self.command[0] = self.working_dir.join(&self.command[0]).to_string_lossy().into_owned();
        }
        self.env.iter().try_for_each(|(name, template)| {
            if name.is_empty() || name.contains(['=', '\0']) {
                return Err(McpSettingsError::InvalidEnvName);
            }
            check_template(template, listener)
                .map_err(|error| McpSettingsError::InvalidEnvTemplate { name: name.clone(), error })
        })
    }

    fn check_url(&mut self, url: &str, listener: &ListenerConfig) -> Result<(), McpSettingsError> {
        if !self.env.is_empty() {
            return Err(McpSettingsError::EnvWithUrl);
        }
        if url.contains("{{") {
            return Err(McpSettingsError::PlaceholderInUrl);
        }
        let checked = check_url(url, self.insecure_plaintext).map_err(McpSettingsError::InvalidUrl)?;
        let url =
            Url::parse(&checked.to_string()).map_err(|error| McpSettingsError::HttpClient(error.into()))?;
        if listener
            .listens_on(url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
        {
            return Err(McpSettingsError::UrlIsListener);
        }
        self.headers.check(listener).map_err(McpSettingsError::InvalidHeaders)?;
        if self.cacert.is_some() && url.scheme() != "https" {
            // Only a warning, because released versions start with this configuration.
            tracing::warn!(
                "listener `{}`: `mcp.cacert` is ignored because `mcp.url` is `http://`, which does not use TLS; \
                 write `https://`, or remove `cacert`",
                listener.name
            );
        }
        let client = Client::builder()
            .tls_backend_preconfigured(self.tls_config(&url)?)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(crate::http::POOL_IDLE_TIMEOUT);
        self.endpoint =
            Some((client.build().map_err(|error| McpSettingsError::HttpClient(error.into()))?, url));
        Ok(())
    }

    fn tls_config(&self, url: &Url) -> Result<rustls::ClientConfig, McpSettingsError> {
        if url.scheme() == "https" {
            let cacert = self.cacert.as_ref().map(|file| self.working_dir.join(file));
            return upstream_tls_config(cacert.as_deref()).map_err(McpSettingsError::InvalidCacert);
        }
        // The client needs a TLS configuration even for plain HTTP, and the host may have no root certificates.
        let provider = rustls::crypto::aws_lc_rs::default_provider().into();
        let builder =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
    }
}

impl Default for McpSettings {
    fn default() -> Self {
        Self {
            command: Vec::new(),
            env: BTreeMap::new(),
            max_processes: 32,
            url: None,
            headers: HeaderTemplates::default(),
            cacert: None,
            insecure_plaintext: false,
            sql: BTreeMap::new(),
            postgres: postgres::PostgresSettings::default(),
            timeout: Duration::from_secs(300),
            callers: CallerSettings::default(),
            working_dir: PathBuf::new(),
            endpoint: None,
        }
    }
}

/// Omits the other fields, which may contain a literal secret.
impl fmt::Debug for McpSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("program", &self.command.first()).finish_non_exhaustive()
    }
}

fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let span: Span = String::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
    Ok(Duration::from_millis(span.0))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::session::CallerAuth;

    #[test]
    fn the_executable_is_looked_up_on_the_path_of_the_command() {
        let find = |settings: Value| {
            serde_json::from_value::<McpSettings>(settings)
                .unwrap()
                .check_executable()
                .map_err(|error| error.to_string())
        };
        find(json!({"command": ["sh"]})).unwrap();
        find(json!({"command": ["/bin/sh"]})).unwrap();
        assert!(find(json!({"command": ["sh"], "env": {"PATH": "/nowhere"}})).unwrap_err().contains("`sh`"));
        assert!(find(json!({"command": ["/bin"]})).unwrap_err().contains("not executable"));
    }

    #[test]
    fn settings_that_would_expose_a_secret_or_leave_sql_unchecked_are_refused() {
        let check = |login, settings: Value| {
            let listener =
                ListenerConfig::new("tools", login, CallerAuth::Identities { identities: Vec::new() });
            serde_json::from_value::<McpSettings>(settings).unwrap().check(&listener, Path::new(""))
        };
        let credential = || LoginSource::Credential("key".into());
        check(credential(), json!({"command": ["./serve"], "env": {"KEY": "{{password}}"}, "timeout": "1m"}))
            .unwrap();
        check(credential(), json!({"url": "http://localhost:1/mcp", "headers": {"X-Key": "{{password}}"}}))
            .unwrap();
        for (login, settings, problem) in [
            (credential(), json!({}), "either `command` or `url`"),
            (credential(), json!({"command": ["serve", "--key={{password}}"]}), "every user can read"),
            (credential(), json!({"url": "https://example.com/{{password}}"}), "URLs get into logs"),
            (credential(), json!({"url": "http://example.com/mcp"}), "without TLS"),
            (credential(), json!({"command": ["serve"], "headers": {"A": "b"}}), "go with `url`"),
            (LoginSource::None, json!({"command": ["serve"], "env": {"KEY": "{{password}}"}}), "placeholder"),
            (LoginSource::None, json!({"command": ["serve"], "sql": {"query": "sql"}}), "catalog"),
        ] {
            let message = check(login, settings).unwrap_err().to_string();
            assert!(message.contains(problem), "{message}");
        }
    }
}
