//! The setting `mcp` of a listener.

use std::{
    collections::BTreeMap,
    fmt,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use api::document::Span;
use reqwest::{Client, Url, redirect};
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    config::{Listener, LoginSource},
    http::{Front, Headers, check_template, check_url},
    postgres,
    session::upstream_tls,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Shorter than common servers keep an idle connection, so that a call seldom meets one that is closing.
const KEEP_IDLE: Duration = Duration::from_secs(4);

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Settings {
    pub(super) command: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
    pub(super) max_processes: u16,
    url: Option<String>,
    pub(super) headers: Headers,
    cacert: Option<PathBuf>,
    /// Allows a `url` without TLS that is not on this machine.
    insecure_plaintext: bool,
    /// For each tool that takes SQL, the path of that argument.
    pub(super) sql: BTreeMap<String, String>,
    /// How the gate reaches the database, whose catalog it needs for reading SQL.
    pub(super) postgres: postgres::Settings,
    /// Of one call.
    #[serde(deserialize_with = "duration")]
    pub(super) timeout: Duration,
    pub(super) callers: Front,
    /// Where the command runs.
    #[serde(skip)]
    pub(super) folder: PathBuf,
    #[serde(skip)]
    pub(super) endpoint: Option<(Client, Url)>,
}

impl Settings {
    pub fn check(&mut self, listener: &Listener, folder: &Path) -> Result<(), String> {
        self.folder = std::path::absolute(folder.join(".")).map_err(|error| format!("`mcp`: {error}"))?;
        match (self.command.is_empty(), self.url.clone()) {
            (false, None) => self.check_command(listener)?,
            (true, Some(url)) => self.check_url(&url, listener)?,
            _ => return Err("`mcp` needs either `command` or `url`".into()),
        }
        if self.timeout.is_zero() || self.max_processes == 0 {
            return Err("`mcp.timeout` and `mcp.maxProcesses` cannot be 0".into());
        }
        if !self.sql.is_empty() {
            if listener.login == LoginSource::None {
                return Err(
                    "`mcp.sql` needs `credential` or `lease`, for reading the catalog of the database".into(),
                );
            }
            self.postgres.check(listener, folder).map_err(|problem| format!("`mcp`: {problem}"))?;
        }
        self.callers.check(listener).map_err(|problem| format!("`mcp.callers`: {problem}"))
    }

    /// Whether this machine has the program of `command`.
    pub fn find_program(&self) -> Result<(), String> {
        let Some(program) = self.command.first() else { return Ok(()) };
        let runs = |file: &Path| {
            file.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        };
        if program.contains('/') {
            let problem = || format!("`mcp.command`: `{program}` is missing or not executable");
            return runs(Path::new(program)).then_some(()).ok_or_else(problem);
        }
        let path = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        let path = match self.env.get("PATH") {
            Some(own) if own.contains("{{") => return Ok(()),
            Some(own) => own.into(),
            None => path,
        };
        let is_found =
            std::env::split_paths(&path).any(|folder| runs(&self.folder.join(folder).join(program)));
        let problem =
            || format!("`mcp.command`: `{program}` is not on the `PATH`; install it, or write its path");
        is_found.then_some(()).ok_or_else(problem)
    }

    fn check_command(&mut self, listener: &Listener) -> Result<(), String> {
        if !self.headers.is_empty() || self.cacert.is_some() {
            return Err(
                "`mcp.headers` and `mcp.cacert` go with `url`; a command gets its secrets by `env`".into()
            );
        }
        if self.command.iter().any(|word| word.contains("{{")) {
            return Err(
                "`mcp.command` has a placeholder, but every user can read arguments; use `env`".into()
            );
        }
        if self.command[0].contains('/') {
            self.command[0] = self.folder.join(&self.command[0]).to_string_lossy().into_owned();
        }
        self.env.iter().try_for_each(|(name, template)| {
            if name.is_empty() || name.contains(['=', '\0']) {
                return Err("`mcp.env` has a name that is empty or has `=` in it".to_owned());
            }
            check_template(template, listener).map_err(|problem| format!("`mcp.env`: `{name}` {problem}"))
        })
    }

    fn check_url(&mut self, url: &str, listener: &Listener) -> Result<(), String> {
        if !self.env.is_empty() {
            return Err(
                "`mcp.env` goes with `command`; a server at a `url` gets its secrets by `headers`".into()
            );
        }
        if url.contains("{{") {
            return Err("`mcp.url` has a placeholder, but URLs get into logs; use `headers`".into());
        }
        let checked =
            check_url(url, self.insecure_plaintext).map_err(|problem| format!("`mcp.url` {problem}"))?;
        let url = Url::parse(&checked.to_string()).map_err(|error| format!("`mcp.url`: {error}"))?;
        if listener.is_at(url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
        {
            return Err("`mcp.url` is the listener itself; name the server".into());
        }
        self.headers.check(listener).map_err(|problem| format!("`mcp.headers`: {problem}"))?;
        let client = Client::builder()
            .tls_backend_preconfigured(self.tls(&url)?)
            .redirect(redirect::Policy::none())
            .no_proxy()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(KEEP_IDLE);
        self.endpoint = Some((client.build().map_err(|error| format!("`mcp.url`: {error}"))?, url));
        Ok(())
    }

    fn tls(&self, url: &Url) -> Result<rustls::ClientConfig, String> {
        if url.scheme() == "https" {
            let cacert = self.cacert.as_ref().map(|file| self.folder.join(file));
            return upstream_tls(cacert.as_deref()).map_err(|problem| format!("`mcp.cacert`: {problem}"));
        }
        // The client wants one in any case, and a machine may have no authorities.
        let provider = rustls::crypto::aws_lc_rs::default_provider().into();
        let builder =
            rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| error.to_string())?;
        Ok(builder.with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth())
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            command: Vec::new(),
            env: BTreeMap::new(),
            max_processes: 32,
            url: None,
            headers: Headers::default(),
            cacert: None,
            insecure_plaintext: false,
            sql: BTreeMap::new(),
            postgres: postgres::Settings::default(),
            timeout: Duration::from_secs(300),
            callers: Front::default(),
            folder: PathBuf::new(),
            endpoint: None,
        }
    }
}

/// Somebody may have written a secret into a value.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("program", &self.command.first()).finish_non_exhaustive()
    }
}

fn duration<'de, D: Deserializer<'de>>(written: D) -> Result<Duration, D::Error> {
    let span: Span = String::deserialize(written)?.parse().map_err(D::Error::custom)?;
    Ok(Duration::from_millis(span.0))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::config::Callers;

    #[test]
    fn a_program_is_looked_for_where_it_would_be_started() {
        let find = |written: Value| serde_json::from_value::<Settings>(written).unwrap().find_program();
        find(json!({"command": ["sh"]})).unwrap();
        find(json!({"command": ["/bin/sh"]})).unwrap();
        assert!(find(json!({"command": ["sh"], "env": {"PATH": "/nowhere"}})).unwrap_err().contains("`sh`"));
        assert!(find(json!({"command": ["/bin"]})).unwrap_err().contains("not executable"));
    }

    #[test]
    fn settings_that_would_show_a_secret_or_leave_sql_unread_are_refused() {
        let check = |login, written: Value| {
            let listener = Listener::new("tools", login, Callers::Proven { identities: Vec::new() });
            serde_json::from_value::<Settings>(written).unwrap().check(&listener, Path::new(""))
        };
        let credential = || LoginSource::Credential("key".into());
        check(credential(), json!({"command": ["./serve"], "env": {"KEY": "{{password}}"}, "timeout": "1m"}))
            .unwrap();
        check(credential(), json!({"url": "http://localhost:1/mcp", "headers": {"X-Key": "{{password}}"}}))
            .unwrap();
        for (login, written, problem) in [
            (credential(), json!({}), "either `command` or `url`"),
            (credential(), json!({"command": ["serve", "--key={{password}}"]}), "every user can read"),
            (credential(), json!({"url": "https://example.com/{{password}}"}), "URLs get into logs"),
            (credential(), json!({"url": "http://example.com/mcp"}), "without TLS"),
            (credential(), json!({"command": ["serve"], "headers": {"A": "b"}}), "go with `url`"),
            (LoginSource::None, json!({"command": ["serve"], "env": {"KEY": "{{password}}"}}), "placeholder"),
            (LoginSource::None, json!({"command": ["serve"], "sql": {"query": "sql"}}), "catalog"),
        ] {
            let refused = check(login, written).unwrap_err();
            assert!(refused.contains(problem), "{refused}");
        }
    }
}
