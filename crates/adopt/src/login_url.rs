//! Reads the connection URL that an application uses. The URL may contain a password, so no error quotes it.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use provider_sdk::{
    adoption::{Adoptable, UrlConventions},
    params::looks_like_secret_name,
    shell::shell_quote,
    target::{TargetKind, target_kinds},
};
use secrecy::SecretString;
use url::Url;

/// The connection URL of an application.
#[derive(Clone)]
pub struct LoginUrl {
    pub user: String,
    /// The password, if the URL contains one.
    pub password: Option<SecretString>,
    pub host: String,
    pub database: Option<String>,
    pub(crate) kind: &'static dyn TargetKind,
    pub(crate) adoptable: &'static dyn Adoptable,
    port: Option<u16>,
    tls: Option<&'static str>,
    is_jdbc: bool,
    scheme: String,
    path: String,
    /// The query parameters as they were written, without the login.
    options: Vec<String>,
}

/// A text is not a connection URL that can be adopted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginUrlError {
    #[error(
        "the URL is not valid: write it as `postgres://USER@HOST/DATABASE`, with one host and without the password"
    )]
    Malformed,
    #[error(
        "the URL must begin with one of {known}; for API keys and other targets, see `revolve help adopt.md`"
    )]
    UnknownScheme { known: String },
    #[error("the URL names no user: write it as `{scheme}://USER@HOST/DATABASE`")]
    NoUser { scheme: String },
    #[error("the URL names no host: Revolve connects over TCP, so use `127.0.0.1` in place of a Unix socket")]
    NoHost,
}

impl LoginUrl {
    /// Parses a URL as it appears in an application's settings, also with quotes, a driver suffix or a `jdbc:` prefix.
    pub fn parse(text: &str) -> Result<Self, LoginUrlError> {
        let text = text.trim().trim_matches(['"', '\'']);
        let (is_jdbc, text) = text.strip_prefix("jdbc:").map_or((false, text), |rest| (true, rest));
        let url = Url::parse(text).map_err(|_| LoginUrlError::Malformed)?;
        // An unescaped `/`, `?` or `#` in a password would put the rest of it into another part.
        if url.fragment().is_some() || url.path().contains('@') || !url.has_authority() {
            return Err(LoginUrlError::Malformed);
        }
        let (kind, adoptable, scheme_tls) = find_kind(url.scheme())?;
        let query = |name: &str| url.query_pairs().find(|(key, _)| key.eq_ignore_ascii_case(name));
        let query = |name: &str| query(name).map(|(_, value)| value.into_owned());
        let host = decode(url.host_str().unwrap_or_default().trim_matches(['[', ']']))?;
        if host.is_empty() || host.starts_with('/') {
            return Err(LoginUrlError::NoHost);
        }
        if host.contains(',') || (url.username().is_empty() && url.query().is_some_and(has_unescaped_login)) {
            return Err(LoginUrlError::Malformed);
        }
        let conventions = adoptable.conventions();
        let user = Some(decode(url.username())?).filter(|user| !user.is_empty()).or_else(|| query("user"));
        let user = user.or_else(|| conventions.default_user.map(str::to_owned));
        let database = decode(url.path().trim_matches('/'))?;
        let is_login = |option: &str| {
            let name = option.split('=').next().unwrap_or_default();
            name.eq_ignore_ascii_case("user") || looks_like_secret_name(name)
        };
        let options = url.query().unwrap_or_default().split('&');
        Ok(Self {
            user: user.ok_or_else(|| LoginUrlError::NoUser { scheme: url.scheme().to_owned() })?,
            password: url.password().map(decode).transpose()?.or_else(|| query("password")).map(Into::into),
            host,
            database: (conventions.is_path_database && !database.is_empty()).then_some(database),
            kind,
            adoptable,
            port: url.port(),
            tls: query("sslmode")
                .or_else(|| query("ssl-mode"))
                .and_then(|mode| tls_mode(&mode))
                .or(scheme_tls),
            is_jdbc,
            scheme: url.scheme().to_owned(),
            path: url.path().to_owned(),
            options: options
                .filter(|option| !option.is_empty() && !is_login(option))
                .map(str::to_owned)
                .collect(),
        })
    }

    #[must_use]
    pub fn conventions(&self) -> &'static UrlConventions {
        self.adoptable.conventions()
    }

    /// The name of the kind of target, such as `postgres`.
    #[must_use]
    pub fn provider(&self) -> &'static str {
        self.kind.description().name
    }

    /// The target parameters that the URL implies.
    pub(crate) fn params(&self) -> BTreeMap<String, String> {
        let params = [
            ("host", Some(self.host.clone())),
            ("port", self.port.map(|port| port.to_string())),
            ("database", self.database.clone()),
            ("tls", self.tls.map(str::to_owned)),
        ];
        params.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    /// The shell word for `revolve exec --env` that gives the application a URL of the form that it had before.
    pub(crate) fn env_argument(&self) -> String {
        let is_standard = self.scheme == self.provider() || self.scheme == "postgresql";
        let has_standard_path = self.database.is_some() || self.path.trim_matches('/').is_empty();
        let (template, separator) = if self.is_jdbc {
            ("{{jdbc_url}}".to_owned(), '&')
        } else if is_standard && has_standard_path {
            ("{{url}}".to_owned(), '?')
        } else {
            let authority = "{{username|url}}:{{password|url}}@{{host}}:{{port}}";
            (format!("{}://{authority}{}", self.scheme, self.path), '?')
        };
        let variable = self.conventions().variable;
        match self.options.as_slice() {
            [] if template == "{{url}}" => format!("{variable}=url"),
            [] => shell_quote(&format!("{variable}={template}")),
            options => shell_quote(&format!("{variable}={template}{separator}{}", options.join("&"))),
        }
    }
}

type AdoptableKind = (&'static dyn TargetKind, &'static dyn Adoptable, Option<&'static str>);

fn find_kind(scheme: &str) -> Result<AdoptableKind, LoginUrlError> {
    let scheme = scheme.split('+').next().unwrap_or_default();
    let mut known = Vec::new();
    for kind in target_kinds() {
        let Some(adoptable) = kind.adoptable() else { continue };
        for (name, tls) in adoptable.conventions().schemes {
            if *name == scheme {
                return Ok((kind, adoptable, *tls));
            }
            known.push(format!("`{name}://`"));
        }
    }
    Err(LoginUrlError::UnknownScheme { known: known.join(", ") })
}

/// Whether a query is really the rest of a password and the host, as in `redis://app:1?x@host`.
fn has_unescaped_login(query: &str) -> bool {
    query.split('=').next().is_some_and(|name| name.contains('@'))
}

/// Translates the TLS modes of libpq and MySQL. The modes that fall back to plain text get the target's default.
fn tls_mode(mode: &str) -> Option<&'static str> {
    match mode.to_ascii_lowercase().replace('_', "-").as_str() {
        "disable" | "disabled" => Some("disable"),
        "require" | "required" => Some("require"),
        "verify-ca" => Some("verify-ca"),
        "verify-full" | "verify-identity" => Some("verify-full"),
        _ => None,
    }
}

fn decode(text: &str) -> Result<String, LoginUrlError> {
    percent_decode_str(text).decode_utf8().map(Into::into).map_err(|_| LoginUrlError::Malformed)
}

#[cfg(test)]
mod tests {
    use providers as _;
    use secrecy::ExposeSecret as _;

    use super::*;

    #[test]
    fn the_login_and_address_are_read_from_urls_as_applications_write_them() {
        let url =
            LoginUrl::parse(" \"postgres://my%20app:p%40ss@[::1]:6432/shop?sslmode=verify-full\"\n").unwrap();
        assert_eq!((url.user.as_str(), url.password.as_ref().unwrap().expose_secret()), ("my app", "p@ss"));
        let expected = [("database", "shop"), ("host", "::1"), ("port", "6432"), ("tls", "verify-full")];
        assert_eq!(url.params(), expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!(LoginUrl::parse("redis://:secret@cache").unwrap().user, "default");
        assert_eq!(LoginUrl::parse("jdbc:mysql://db/shop?user=app&password=x").unwrap().user, "app");
    }

    #[test]
    fn the_application_gets_a_url_of_the_same_form_without_the_old_login() {
        for (url, expected) in [
            ("postgres://app@db/shop", "DATABASE_URL=url"),
            ("postgres://app@db/shop?password=old&sslmode=require", "'DATABASE_URL={{url}}?sslmode=require'"),
            ("jdbc:postgresql://db/shop?user=app&ssl=true", "'DATABASE_URL={{jdbc_url}}&ssl=true'"),
            (
                "postgresql+psycopg://app@db/shop",
                "'DATABASE_URL=postgresql+psycopg://{{username|url}}:{{password|url}}@{{host}}:{{port}}/shop'",
            ),
            (
                "rediss://app@cache/2",
                "'REDIS_URL=rediss://{{username|url}}:{{password|url}}@{{host}}:{{port}}/2'",
            ),
        ] {
            assert_eq!(LoginUrl::parse(url).unwrap().env_argument(), expected);
        }
    }

    #[test]
    fn errors_name_the_problem_and_never_quote_the_url() {
        for (url, expected) in [
            ("postgres://app:hunter/2@db/shop", "not valid"),
            ("postgres://app:12/hunter@db/shop", "not valid"),
            ("redis://app:12?hunter@cache", "not valid"),
            ("postgres://app:hunter@one,two/shop", "not valid"),
            ("hunter", "not valid"),
            ("mongodb://app:hunter@db", "`postgres://`"),
            ("postgres://db/shop?password=hunter", "no user"),
            ("postgres:///shop?user=app&password=hunter", "no host"),
        ] {
            let message = LoginUrl::parse(url).err().expect(url).to_string();
            assert!(message.contains(expected) && !message.contains("hunter"), "{url}: {message}");
        }
    }
}
