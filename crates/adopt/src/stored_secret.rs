//! Finds the logins in a secret of a store, and works out which of its keys a rotation has to write.

mod connection_url;
#[cfg(test)]
mod tests;
mod values;

use std::collections::{BTreeMap, BTreeSet};

use connection_url::ConnectionUrl;
use model::{caps, resource::target::Target};
use percent_encoding::percent_decode_str;
use provider_sdk::{TargetAddress, bundle::BUNDLE_KEYS, target::find_target_kind};
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::{Map, Value};
pub use values::MAX_VALUES;

/// Endings of key names, in lower case and without separators. Keys with the same beginning belong together.
const PASSWORD_ENDINGS: [&str; 8] = ["password", "passwd", "pass", "pwd", "token", "secret", "key", "value"];
/// The first endings mean a password. A key with one of the others does not belong to a user name next to it.
const LOGIN_ENDING_COUNT: usize = 4;
const USER_ENDINGS: [&str; 3] = ["username", "user", "login"];
const HOST_ENDINGS: [&str; 5] = ["host", "hostname", "server", "address", "endpoint"];
const DATABASE_ENDINGS: [&str; 3] = ["dbname", "database", "db"];
const URL_ENDINGS: [&str; 3] = ["url", "uri", "jdbcurl"];
/// A shorter password could be part of another value by coincidence.
const MIN_EMBEDDED_BYTES: usize = 6;
/// Further logins of one secret are not reported.
const MAX_LOGINS: usize = 64;

/// The value of a secret. It has no `Debug`, because any part of it may be secret.
pub struct SecretContent {
    /// A value that is not a JSON object is held under the key `value`.
    fields: Map<String, Value>,
    is_object: bool,
}

/// A password or key in a secret.
#[derive(Debug, Default)]
pub struct SecretLogin {
    pub password: SecretString,
    pub username: Option<String>,
    /// The server that the secret names. `engine` is the scheme of a URL, or empty.
    pub address: TargetAddress,
    /// The keys that hold the password.
    pub password_keys: Vec<String>,
    /// Whether some readers take the user name from elsewhere, so that it must not change.
    pub has_fixed_user: bool,
    templates: BTreeMap<String, String>,
}

/// A rotation would damage a secret, or leave a part of it out of date.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RewriteError {
    #[error("it is not a JSON object, and Revolve writes only those")]
    NotAnObject,
    #[error("a rotation would overwrite its unrelated key `{0}`: rename that key")]
    ReservedKey(String),
    #[error(
        "key `{0}` also holds the password, in a form that cannot be rewritten: remove it, or declare the credential in YAML"
    )]
    UnwritableKey(String),
}

impl SecretContent {
    #[must_use]
    pub fn parse(data: &SecretString) -> Self {
        match serde_json::from_str(data.expose_secret()) {
            Ok(fields) => Self { fields, is_object: true },
            Err(_) => Self {
                fields: Map::from_iter([("value".to_owned(), data.expose_secret().into())]),
                is_object: false,
            },
        }
    }

    /// Lists the logins. One that appears in several keys, such as a password and a URL, is listed once.
    #[must_use]
    pub fn logins(&self) -> Vec<SecretLogin> {
        let keys: BTreeMap<String, &str> =
            self.fields.keys().map(|key| (normalize_key(key), key.as_str())).collect();
        let found = self.fields.iter().filter_map(|(key, value)| {
            let text = value.as_str().filter(|text| !text.is_empty())?;
            let in_url = ConnectionUrl::parse(text).and_then(|url| url.into_login(key));
            in_url.or_else(|| self.login_in_keys(&keys, key, text))
        });
        let mut logins: Vec<SecretLogin> = Vec::new();
        for mut login in found.take(MAX_LOGINS) {
            login.username.take_if(|name| name.len() > caps::USERNAME_BYTES);
            match logins.iter_mut().find(|other| other.is_same_account(&login)) {
                Some(other) => other.merge(login),
                None => logins.push(login),
            }
        }
        logins
    }

    /// Everything that could be a password, also inside URLs, JSON and configuration files. It stops at [`MAX_VALUES`].
    #[must_use]
    pub fn possible_passwords(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        self.fields.values().for_each(|value| values::collect(value, &mut found));
        found
    }

    /// Returns the `keys` of a placement that keep the secret's form when `logins`, which share a password, are rotated.
    pub fn placement_keys(&self, logins: &[SecretLogin]) -> Result<BTreeMap<String, String>, RewriteError> {
        if !self.is_object {
            return Err(RewriteError::NotAnObject);
        }
        let mut templates: BTreeMap<_, _> = logins.iter().flat_map(|login| login.templates.clone()).collect();
        let is_written_by_revolve =
            self.fields.contains_key("credential") && self.fields.contains_key("version");
        for (key, value) in &self.fields {
            let is_overwritten = match (key.as_str(), templates.get(key)) {
                (key, Some(template)) => BUNDLE_KEYS.contains(&key) && template != key,
                ("username" | "password", None) => true,
                ("credential" | "version", None) => !is_written_by_revolve,
                (_, None) => false,
            };
            if is_overwritten {
                return Err(RewriteError::ReservedKey(key.clone()));
            }
            let holds_password =
                || logins.iter().any(|login| contains_password(value, login.password.expose_secret()));
            let is_writable = templates.contains_key(key) && !key.contains(['=', '\n']);
            if !is_writable && !BUNDLE_KEYS.contains(&key.as_str()) && holds_password() {
                return Err(RewriteError::UnwritableKey(key.clone()));
            }
        }
        templates.retain(|key, _| !BUNDLE_KEYS.contains(&key.as_str()));
        Ok(templates)
    }

    /// Reads a login from a key such as `DB_PASSWORD` and its siblings. `keys` maps normalized names to real ones.
    fn login_in_keys(&self, keys: &BTreeMap<String, &str>, key: &str, password: &str) -> Option<SecretLogin> {
        let name = normalize_key(key);
        let (index, stem) = PASSWORD_ENDINGS
            .iter()
            .enumerate()
            .find_map(|(index, ending)| Some((index, name.strip_suffix(ending)?)))?;
        let sibling = |endings: &[&str]| {
            endings.iter().filter(|_| index < LOGIN_ENDING_COUNT).find_map(|ending| {
                let key = *keys.get(&format!("{stem}{ending}"))?;
                let value = &self.fields[key];
                let text = value.as_str().map(str::to_owned).or_else(|| Some(value.as_u64()?.to_string()))?;
                (!text.is_empty()).then_some((key, text))
            })
        };
        let text = |endings: &[&str]| sibling(endings).map(|(_, text)| text);
        let in_url = text(&URL_ENDINGS).and_then(|url| Some(ConnectionUrl::parse(&url)?.address));
        let in_host = text(&HOST_ENDINGS).map(|host| connection_url::parse_host(&host));
        let mut address = in_host.or(in_url).unwrap_or_default();
        address.port = address.port.or_else(|| text(&["port"])?.parse().ok());
        let is_database = DATABASE_ENDINGS.iter().any(|ending| stem.ends_with(ending));
        address.database =
            text(&DATABASE_ENDINGS).or_else(|| text(&["name"]).filter(|_| is_database)).or(address.database);
        let user = sibling(&USER_ENDINGS);
        let mut templates = BTreeMap::from([(key.to_owned(), "password".to_owned())]);
        for (user_key, name) in USER_ENDINGS.iter().filter_map(|ending| sibling(&[ending])) {
            if user.as_ref().is_some_and(|(_, first)| *first == name) {
                templates.insert(user_key.to_owned(), "username".to_owned());
            }
        }
        // A URL that has the user but no password is not rewritten.
        let is_user_in_url = |url: String| ConnectionUrl::parse(&url).is_some_and(|url| url.has_only_user());
        Some(SecretLogin {
            password: password.into(),
            has_fixed_user: user.is_none() || text(&URL_ENDINGS).is_some_and(is_user_in_url),
            username: user.map(|(_, name)| name),
            address,
            password_keys: vec![key.to_owned()],
            templates,
        })
    }
}

impl SecretLogin {
    fn is_same_account(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.address, &other.address);
        self.password.expose_secret() == other.password.expose_secret()
            && self.username == other.username
            && ours.host.as_ref().zip(theirs.host.as_ref()).is_none_or(|(ours, theirs)| ours == theirs)
            && ours.port.zip(theirs.port).is_none_or(|(ours, theirs)| ours == theirs)
    }

    fn merge(&mut self, other: Self) {
        if self.address.host.is_none() {
            (self.address.engine, self.address.host) = (other.address.engine, other.address.host);
        }
        self.address.port = self.address.port.or(other.address.port);
        self.address.database = self.address.database.take().or(other.address.database);
        self.has_fixed_user |= other.has_fixed_user;
        self.password_keys.extend(other.password_keys);
        self.templates.extend(other.templates);
    }
}

/// The declared targets by their own host and their consumers' host.
pub struct TargetIndex(BTreeMap<String, Vec<(TargetAddress, Target)>>);

impl TargetIndex {
    pub fn new<'a>(targets: impl Iterator<Item = &'a Target>) -> Self {
        let mut by_host: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for target in targets {
            let Ok(kind) = find_target_kind(&target.provider) else { continue };
            for address in [kind.server_address(target), kind.address(target)].into_iter().flatten() {
                if let Some(host) = address.host.as_deref().map(normalize_host) {
                    by_host.entry(host).or_default().push((address, target.clone()));
                }
            }
        }
        Self(by_host)
    }

    /// Finds the target at an address, without DNS. An address that fits several servers matches none.
    #[must_use]
    pub fn find(&self, wanted: &TargetAddress) -> Option<&Target> {
        let fits = |(address, target): &&(TargetAddress, Target)| match wanted.port {
            Some(port) => address.port == Some(port),
            None => {
                address.port == target.profile().default_port
                    && (wanted.engine.is_empty() || wanted.engine.starts_with(&address.engine))
            }
        };
        let matches: Vec<_> =
            self.0.get(&normalize_host(wanted.host.as_ref()?))?.iter().filter(fits).collect();
        let same_database = matches.iter().find(|(address, _)| address.database == wanted.database);
        let (_, best) = same_database.or(matches.first()).copied()?;
        matches.iter().all(|(_, other)| other.server_key() == best.server_key()).then_some(best)
    }
}

fn normalize_host(host: &str) -> String {
    if host == "127.0.0.1" { "localhost".to_owned() } else { host.trim_end_matches('.').to_ascii_lowercase() }
}

fn normalize_key(key: &str) -> String {
    key.chars().filter(|c| c.is_alphanumeric()).map(|c| c.to_ascii_lowercase()).collect()
}

fn percent_decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn contains_password(value: &Value, password: &str) -> bool {
    let mut parts = BTreeSet::new();
    values::collect(value, &mut parts);
    let is_inside = |part: &String| part.contains(password) || percent_decode(part).contains(password);
    parts.contains(password) || (password.len() >= MIN_EMBEDDED_BYTES && parts.iter().any(is_inside))
}
