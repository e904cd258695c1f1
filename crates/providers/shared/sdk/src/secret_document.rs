//! Finds the logins in a secret that someone else wrote, and replaces one without changing any other byte.

mod search;
mod values;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

pub use search::PasswordSearch;
use secrecy::{ExposeSecret as _, SecretString};
use values::DocumentValue;

use crate::{
    Login, TargetAddress,
    adoption::find_adoptable,
    connection_string::{ConnectionString, ValueSpan, normalize_name, parse_host, replace_ranges},
};

/// Endings of key names, in lower case and without separators. Keys with the same beginning belong together.
const PASSWORD_ENDINGS: [&str; 4] = ["password", "passwd", "pass", "pwd"];
/// A key with one of these endings holds a token, which is not paired with a user name next to it.
const TOKEN_ENDINGS: [&str; 5] = ["token", "secret", "secretid", "key", "value"];
const USER_ENDINGS: [&str; 3] = ["username", "user", "login"];
const HOST_ENDINGS: [&str; 5] = ["host", "hostname", "server", "address", "endpoint"];
const DATABASE_ENDINGS: [&str; 3] = ["dbname", "database", "db"];
const URL_ENDINGS: [&str; 3] = ["url", "uri", "jdbcurl"];
/// How many spellings of one key are read, such as `db.user` and `DB_USER`.
const MAX_SPELLINGS: usize = 8;

/// The text of a secret. It has no `Debug`, because any part of it may be secret.
pub struct SecretDocument<'a> {
    text: &'a str,
    values: Vec<DocumentValue>,
    /// The indexes of the values, by their normalized keys.
    by_name: BTreeMap<String, Vec<usize>>,
}

/// A password in one key of a secret, and the user that belongs to it.
#[derive(Clone)]
pub struct LoginSite {
    pub key: String,
    pub password: SecretString,
    pub username: Option<String>,
    /// The server that the secret names. `engine` is the scheme of a connection string, or empty.
    pub address: TargetAddress,
    /// The index of the connection string that it is part of, or that stands next to it.
    connection: Option<usize>,
    /// Each with the index of the value that it is part of.
    password_spans: Vec<(usize, ValueSpan)>,
    user_spans: Vec<(usize, ValueSpan)>,
}

/// A login cannot be replaced in a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RewriteError {
    #[error(
        "it no longer has a login under {0}: put the login back, or name its new key under the store's `keys`"
    )]
    NoLogin(String),
    #[error(
        "key `{0}` names no database, so its driver would look for one with the name of the new user: add the database to it"
    )]
    NoDatabase(String),
}

impl LoginSite {
    /// Whether readers take the user name from elsewhere, so that it must not change.
    #[must_use]
    pub const fn has_fixed_user(&self) -> bool {
        self.user_spans.is_empty()
    }
}

impl<'a> SecretDocument<'a> {
    /// Nested keys are joined with dots. A text that is not a JSON object has the one key `value`.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let values = values::read(text);
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for (index, value) in values.iter().enumerate() {
            let same = by_name.entry(normalize_name(&value.key)).or_default();
            same.extend((same.len() < MAX_SPELLINGS).then_some(index));
        }
        Self { text, values, by_name }
    }

    pub fn logins(&self) -> impl Iterator<Item = LoginSite> {
        let strings = self.values.iter().enumerate().filter(|(_, value)| !value.is_number);
        strings.filter_map(|(index, value)| match &value.connection {
            Some(connection) => login_in_connection(index, &value.key, connection),
            None => self.login_in_keys(index),
        })
    }

    /// Returns the logins under `keys`, and the copies of them that lead to the same kind of server.
    #[must_use]
    pub fn logins_under(&self, keys: &[&str], engine: &str) -> Vec<LoginSite> {
        let (mut named, mut others): (Vec<_>, Vec<_>) =
            self.logins().partition(|site| keys.contains(&site.key.as_str()));
        others.retain(|other| {
            let is_copy_of = |site: &LoginSite| {
                site.password.expose_secret() == other.password.expose_secret()
                    && other.username == site.username
            };
            named.iter().any(is_copy_of) && is_scheme_of(&other.address.engine, engine)
        });
        named.append(&mut others);
        named
    }

    /// Returns the text with `login` in place of each of [`Self::logins_under`].
    pub fn rewrite(&self, keys: &[&str], engine: &str, login: &Login) -> Result<SecretString, RewriteError> {
        let sites = self.logins_under(keys, engine);
        if sites.is_empty() {
            let keys: Vec<_> = keys.iter().map(|key| format!("`{key}`")).collect();
            return Err(RewriteError::NoLogin(keys.join(" or ")));
        }
        let mut users: Vec<_> = sites.iter().flat_map(|site| site.user_spans.clone()).collect();
        users.extend(self.users_without_password(&sites, engine));
        users.retain(|(_, span)| span.value != login.principal);
        let switching = sites.iter().filter(|site| {
            site.address.database.is_none()
                && site.username.as_ref().is_some_and(|name| *name != login.principal)
        });
        let mut affected =
            switching.filter_map(|site| site.connection).chain(users.iter().map(|(index, _)| *index));
        if let Some(index) = affected.find(|index| self.takes_database_from_user(*index, engine)) {
            return Err(RewriteError::NoDatabase(self.values[index].key.escape_debug().to_string()));
        }
        let passwords =
            sites.iter().flat_map(|site| &site.password_spans).map(|span| (span, login.password()));
        let changes = passwords.chain(users.iter().map(|span| (span, login.principal.as_str())));
        let edits = changes
            .filter(|((_, span), new)| span.value != *new)
            .map(|((index, span), new)| self.values[*index].edit(self.text, &span.range, &span.encode(new)));
        Ok(replace_ranges(self.text, edits.collect()).into())
    }

    /// Finds the user in connection strings that take their password from one of `sites`.
    fn users_without_password(&self, sites: &[LoginSite], engine: &str) -> Vec<(usize, ValueSpan)> {
        // A string next to a password key belongs to that key, and is already among its spans.
        let claimed: BTreeSet<usize> =
            self.logins().flat_map(|site| site.user_spans).map(|(index, _)| index).collect();
        let connections = self.values.iter().enumerate().filter_map(|(index, value)| {
            let connection = value.connection.as_ref()?;
            if connection.password().is_some() {
                return None;
            }
            let user = connection.user()?;
            let is_ours = sites.iter().any(|site| site.username.as_deref() == Some(user));
            (is_ours && !claimed.contains(&index) && is_scheme_of(&connection.scheme, engine))
                .then(|| user_spans(index, connection))
        });
        connections.flatten().collect()
    }

    /// Whether this value is a connection string without a database, for which the driver uses the user's name instead.
    fn takes_database_from_user(&self, index: usize, engine: &str) -> bool {
        self.values[index].connection.as_ref().is_some_and(|connection| {
            connection.database.is_none()
                && find_adoptable(engine)
                    .is_some_and(|(_, adoptable)| adoptable.conventions().is_user_default_database)
        })
    }

    /// Reads a login from a key such as `DB_PASSWORD` and its siblings.
    fn login_in_keys(&self, index: usize) -> Option<LoginSite> {
        let value = &self.values[index];
        let (name, password) = (normalize_name(&value.key), value.line());
        let stem = strip_ending(&name, &PASSWORD_ENDINGS);
        let is_token = strip_ending(&name, &TOKEN_ENDINGS).is_some() && !password.contains("://");
        if password.is_empty() || stem.is_none() && !is_token {
            return None;
        }
        let siblings = |endings: &'static [&'static str]| {
            let indexes =
                endings.iter().filter_map(|ending| self.by_name.get(&format!("{}{ending}", stem?))).flatten();
            let mut found: Vec<_> = indexes.map(|index| (*index, &self.values[*index])).collect();
            found.retain(|(_, other)| !other.line().is_empty());
            // The one that is spelled like the password's key comes first.
            found.sort_by_key(|(_, other)| {
                Reverse(other.key.bytes().zip(value.key.bytes()).take_while(|(a, b)| a == b).count())
            });
            found.into_iter()
        };
        let text = |endings| siblings(endings).next().map(|(_, value)| value.line());
        let url = siblings(&URL_ENDINGS).find_map(|(index, value)| Some((index, value.connection.as_ref()?)));
        let mut address =
            text(&HOST_ENDINGS).map(parse_host).or(url.map(|(_, url)| url.address())).unwrap_or_default();
        // A plain `PORT` without a host is usually the one on which the application listens.
        if address.host.is_some() || stem != Some("") {
            address.port = address.port.or_else(|| text(&["port"])?.parse().ok());
        }
        let is_database_stem = stem.is_some_and(|stem| strip_ending(stem, &DATABASE_ENDINGS).is_some());
        let database =
            text(&DATABASE_ENDINGS).or_else(|| if is_database_stem { text(&["name"]) } else { None });
        address.database = database.map(str::to_owned).or(address.database);
        let users = siblings(&USER_ENDINGS).filter(|(_, value)| !value.is_number);
        let mut users: Vec<_> = users.map(|(index, value)| (index, ValueSpan::plain(value.line()))).collect();
        if let Some((index, url)) = url.filter(|(_, url)| url.password().is_none()) {
            users.extend(user_spans(index, url));
        }
        let username = users.first().map(|(_, span)| span.value.clone());
        users.retain(|(_, span)| Some(&span.value) == username.as_ref());
        Some(LoginSite {
            key: value.key.clone(),
            password: password.into(),
            username,
            address,
            connection: url.map(|(index, _)| index),
            password_spans: vec![(index, ValueSpan::plain(password))],
            user_spans: users,
        })
    }
}

fn login_in_connection(index: usize, key: &str, connection: &ConnectionString) -> Option<LoginSite> {
    let default_user = || find_adoptable(&connection.scheme)?.1.conventions().default_user;
    Some(LoginSite {
        key: key.to_owned(),
        password: connection.password()?.into(),
        username: connection.user().or_else(default_user).map(str::to_owned),
        address: connection.address(),
        connection: Some(index),
        password_spans: connection.passwords.iter().map(|span| (index, span.clone())).collect(),
        user_spans: user_spans(index, connection),
    })
}

fn user_spans(index: usize, connection: &ConnectionString) -> Vec<(usize, ValueSpan)> {
    let spans = connection.users.iter().filter(|span| !span.value.is_empty());
    spans.map(|span| (index, span.clone())).collect()
}

/// Whether a connection string with this scheme can lead to a server of that engine.
fn is_scheme_of(scheme: &str, engine: &str) -> bool {
    scheme.is_empty()
        || scheme.starts_with(engine)
        || find_adoptable(scheme).is_some_and(|(kind, _)| kind.description().name == engine)
}

fn strip_ending<'a>(name: &'a str, endings: &[&str]) -> Option<&'a str> {
    endings.iter().find_map(|ending| name.strip_suffix(ending))
}
