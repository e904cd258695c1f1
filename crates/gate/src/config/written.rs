//! Listeners as people write them, and their checks.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use api::document::Span;
use secrecy::SecretString;
use serde::{Deserialize, Deserializer};

use super::{Callers, Limits, Listener, LoginSource, Protocol, Tls};
use crate::{http, mcp, postgres, session::Certificate};

/// For callers with proofs, unless `maxStale` says otherwise.
const MAX_STALE: Duration = Duration::from_secs(300);
/// Several reviews fit into it.
const MAX_STALE_MIN: Duration = Duration::from_secs(1);
/// The default task adds nine bytes to it, and is a name too.
const NAME_BYTES: usize = 54;
const UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
];

/// Reads a file with one secret. The problem names the file and the next step.
pub type ReadSecret<'a> = &'a dyn Fn(&Path) -> Result<SecretString, String>;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct WrittenListener {
    name: String,
    listen: Option<String>,
    credential: Option<String>,
    lease: Option<String>,
    password: Option<WrittenPassword>,
    identities: Option<Vec<String>>,
    tls: Option<WrittenTls>,
    #[serde(default)]
    insecure_plaintext: bool,
    #[serde(default)]
    limits: WrittenLimits,
    #[serde(default)]
    literals: bool,
    max_stale: Option<String>,
    #[serde(default, deserialize_with = "even_if_empty")]
    postgres: Option<Box<postgres::Settings>>,
    http: Option<Box<http::Settings>>,
    mcp: Option<Box<mcp::Settings>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenPassword {
    #[serde(default)]
    username: String,
    file: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WrittenTls {
    cert: PathBuf,
    key: PathBuf,
    #[serde(default)]
    client_certificates: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WrittenLimits {
    rows: Option<u64>,
    bytes: Option<String>,
    requests_per_minute: Option<u64>,
}

impl WrittenListener {
    /// Checks all listeners of a file, whose paths are relative to `folder`. The problem names listener and field.
    pub fn check_all(
        written: Vec<Self>,
        folder: &Path,
        read_secret: ReadSecret<'_>,
    ) -> Result<Vec<(Listener, Protocol)>, String> {
        if written.is_empty() {
            return Err("`listeners` is empty".to_owned());
        }
        let mut listeners: Vec<(Listener, Protocol)> = Vec::new();
        for written in written {
            let name = written.name.clone();
            let wrong = |problem: String| format!("listener `{}`: {problem}", name.escape_debug());
            let (listener, protocol) = written.check(folder, read_secret).map_err(wrong)?;
            for (other, _) in &listeners {
                if other.name == name {
                    return Err(wrong("another one has this `name`".to_owned()));
                }
                if listener.listen.is_some_and(|own| own.port() != 0 && other.listen == Some(own)) {
                    return Err(wrong(format!("`listen` is that of listener `{}`", other.name)));
                }
            }
            listeners.push((listener, protocol));
        }
        Ok(listeners)
    }

    fn check(self, folder: &Path, read_secret: ReadSecret<'_>) -> Result<(Listener, Protocol), String> {
        let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let name = &self.name;
        if !(1..=NAME_BYTES).contains(&name.len()) || !name.chars().all(is_plain) || name.starts_with('-') {
            return Err(format!("write a `name` of up to {NAME_BYTES} small letters, digits and hyphens"));
        }
        let login = self.login()?;
        let listener = Listener {
            name: name.clone(),
            listen: self.listen()?,
            callers: self.callers(&login, folder, read_secret)?,
            login,
            limits: self.limits.check()?,
            literals: self.literals,
            tls: self.tls.as_ref().map(|tls| tls.check(folder)).transpose()?,
            max_stale: self.max_stale()?,
        };
        let protocol = match (self.postgres, self.http, self.mcp) {
            (Some(mut it), None, None) => it.check(&listener, folder).map(|()| Protocol::Postgres(it)),
            (None, Some(mut it), None) => it.check(&listener, folder).map(|()| Protocol::Http(it)),
            (None, None, Some(mut it)) => it.check(&listener, folder).map(|()| Protocol::Mcp(it)),
            _ => Err("write exactly one of `postgres`, `http` and `mcp`, such as `postgres: {}`".to_owned()),
        }?;
        if listener.listen.is_none() && !matches!(protocol, Protocol::Mcp(_)) {
            return Err("`listen` is missing; write one such as `127.0.0.1:5432`".to_owned());
        }
        if listener.limits.rows.is_some() && !matches!(protocol, Protocol::Postgres(_)) {
            return Err("`limits.rows` counts only with `postgres`; write `limits.bytes`".to_owned());
        }
        let has_no_username =
            matches!(&listener.callers, Callers::Password { username, .. } if username.is_empty());
        if has_no_username && matches!(protocol, Protocol::Postgres(_)) {
            return Err(
                "`password.username` is missing; write the user name that the application sends".to_owned()
            );
        }
        Ok((listener, protocol))
    }

    fn listen(&self) -> Result<Option<SocketAddr>, String> {
        let Some(text) = &self.listen else { return Ok(None) };
        let address = parse_address("listen", text)?;
        if !address.ip().is_loopback() && self.tls.is_none() && !self.insecure_plaintext {
            return Err(format!(
                "on `{address}`, passwords and tokens would cross the network in plain text; add `tls`, or \
                 `insecurePlaintext: true`"
            ));
        }
        Ok(Some(address))
    }

    fn login(&self) -> Result<LoginSource, String> {
        match (&self.credential, &self.lease) {
            (None, None) => Ok(LoginSource::None),
            (Some(name), None) if name.is_empty() => Err("`credential` is empty".to_owned()),
            (Some(name), None) => Ok(LoginSource::Credential(name.clone())),
            (None, Some(lease)) => match lease.split_once('/') {
                Some((target, role)) if !target.is_empty() && !role.is_empty() => {
                    Ok(LoginSource::Lease { target: target.to_owned(), role: role.to_owned() })
                }
                Some(_) | None => {
                    Err(format!("`lease` is `{lease}`; write TARGET/ROLE, such as `pg-main/readonly`"))
                }
            },
            (Some(_), Some(_)) => Err("keep one of `credential` and `lease`".to_owned()),
        }
    }

    fn callers(
        &self,
        login: &LoginSource,
        folder: &Path,
        read_secret: ReadSecret<'_>,
    ) -> Result<Callers, String> {
        let identities = self.identities.clone().unwrap_or_default();
        let Some(WrittenPassword { username, file }) = &self.password else {
            if self.identities.is_some() && identities.is_empty() {
                return Err(
                    "`identities` is empty; name them, or leave it out for those of the lease's template"
                        .to_owned(),
                );
            }
            if identities.is_empty() && !matches!(login, LoginSource::Lease { .. }) {
                return Err("nobody could call it; add `identities`, or `password`".to_owned());
            }
            return Ok(Callers::Proven { identities });
        };
        if !matches!(login, LoginSource::Credential(_)) {
            return Err("`password` needs `credential`, whose identity its callers act as".to_owned());
        }
        if !identities.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.client_certificates) {
            return Err("`password` goes with neither `identities` nor `tls.clientCertificates`; \
                        callers with proofs need a listener of their own"
                .to_owned());
        }
        let password =
            read_secret(&folder.join(file)).map_err(|problem| format!("`password.file`: {problem}"))?;
        Ok(Callers::Password { username: username.clone(), password })
    }

    fn max_stale(&self) -> Result<Option<Duration>, String> {
        match self.max_stale.as_deref() {
            None => Ok(self.password.is_none().then_some(MAX_STALE)),
            Some(text) => {
                let span: Span = text.parse().map_err(|problem| format!("`maxStale`: {problem}"))?;
                let span = Some(Duration::from_millis(span.0)).filter(|span| *span >= MAX_STALE_MIN);
                span.map(Some).ok_or_else(|| format!("`maxStale` is `{text}`; write `1s` or more"))
            }
        }
    }
}

impl WrittenTls {
    fn check(&self, folder: &Path) -> Result<Tls, String> {
        let files = tls::Files { certificate: folder.join(&self.cert), key: folder.join(&self.key) };
        let tls = Tls { files, client_certificates: self.client_certificates };
        Certificate::load(&tls, "").map_err(|problem| format!("`tls`: {problem}"))?;
        Ok(tls)
    }
}

impl WrittenLimits {
    fn check(&self) -> Result<Limits, String> {
        let size = |text: &String| {
            let (number, unit) =
                text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
            let unit = UNITS.iter().find(|(known, _)| known.eq_ignore_ascii_case(unit.trim()));
            let size = unit.and_then(|(_, unit)| number.parse::<u64>().ok()?.checked_mul(*unit));
            size.ok_or_else(|| {
                format!("`limits.bytes` is `{text}`; write a whole size such as `10MiB` or `500kB`")
            })
        };
        let (rows, requests_per_minute) = (self.rows, self.requests_per_minute);
        let bytes = self.bytes.as_ref().map(size).transpose()?;
        for (field, limit) in [("rows", rows), ("bytes", bytes), ("requestsPerMinute", requests_per_minute)] {
            if limit == Some(0) {
                return Err(format!(
                    "`limits.{field}` is 0, so nothing would pass; leave it out for no limit"
                ));
            }
        }
        Ok(Limits { rows, bytes, requests_per_minute })
    }
}

/// Parses the address in `field`, at which the gate is to listen.
pub fn parse_address(field: &str, text: &str) -> Result<SocketAddr, String> {
    text.replacen("localhost:", "127.0.0.1:", 1).parse().map_err(|_| {
        let note = if text.contains('/') { ", but the gate has no Unix sockets" } else { "" };
        format!("`{field}` is `{text}`{note}; write an IP address and a port, such as `127.0.0.1:5432`")
    })
}

/// `postgres:` with nothing behind it means the defaults.
fn even_if_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<Option<T>, D::Error> {
    Ok(Some(Option::<T>::deserialize(from)?.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rows_are_not_limited_where_nothing_counts_them() {
        for (protocol, settings) in
            [("http", json!({"upstream": "http://127.0.0.1:1"})), ("mcp", json!({"command": ["sh"]}))]
        {
            let written = json!({
                "name": "a", "listen": "127.0.0.1:0", "identities": ["b"], "limits": {"rows": 5}, protocol: settings,
            });
            let written: WrittenListener = serde_json::from_value(written).unwrap();
            let problem = written.check(Path::new(""), &|_| Err(String::new())).unwrap_err();
            assert!(problem.contains("write `limits.bytes`"), "{problem}");
        }
    }
}
