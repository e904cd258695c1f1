//! One version of a credential as an application sees it: a set of named fields.

use revolve_client::v1::GetSecretResponse;
use secrecy::{ExposeSecret as _, SecretString};
use text::placeholder::percent_encode;

use super::url::connection_urls;

/// Shorter secrets are not redacted, because they would match unrelated text by chance.
const MIN_REDACTED_BYTES: usize = 4;

/// The field of a key ring that only signers need.
pub const SIGNING_KEY: &str = "key";
/// The fields that a key ring has only while one of its keys is current.
const CURRENT_KEY_FIELDS: [&str; 4] = [SIGNING_KEY, "kid", "alg", "public_key"];

/// Why a field name could not be resolved. Never contains a value.
#[derive(Debug, thiserror::Error)]
pub enum FieldError {
    #[error("`{credential}` has no field `{field}`; it has {}", .available.join(", "))]
    Unknown { credential: String, field: String, available: Vec<String> },
    #[error(
        "`{field}` is ambiguous with several credentials: qualify it, as in `{example_credential}.{field}`"
    )]
    Ambiguous { field: String, example_credential: String },
    #[error("the value of `{credential}` was revoked")]
    Revoked { credential: String },
    #[error("`{credential}` has no current key, so it has no `{field}` until a rotation publishes one")]
    NoCurrentKey { credential: String, field: String },
    #[error("only signers receive the `key` of `{credential}`: set `keyRole` to `signer` or `both`")]
    NotSigner { credential: String },
    #[error("a lease has no field `{field}`")]
    NotInLease { field: String },
    #[error("no login was issued for the step, so there is no `{field}`")]
    NoLogin { field: String },
}

/// One version of a credential. Its `Debug` shows no field.
#[derive(Clone)]
pub struct CredentialValue {
    pub credential: String,
    pub version: u32,
    fields: Vec<ValueField>,
}

#[derive(Clone)]
struct ValueField {
    name: String,
    text: SecretString,
    is_secret: bool,
}

impl std::fmt::Debug for CredentialValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of `{}`", self.version, self.credential)
    }
}

impl CredentialValue {
    /// Converts the cluster's response, using the same field names as stores.
    pub fn new(credential: &str, response: GetSecretResponse) -> Self {
        let GetSecretResponse { version, username, password, connection, secrets } = response;
        let password = (!password.is_empty()).then_some(("password".to_owned(), password));
        let public = connection.into_iter().chain([("username".to_owned(), username)]);
        let public = public.map(|(name, text)| ValueField { name, text: text.into(), is_secret: false });
        let secret = password.into_iter().chain(secrets);
        let secret = secret.map(|(name, text)| ValueField { name, text: text.into(), is_secret: true });
        Self { credential: credential.to_owned(), version, fields: public.chain(secret).collect() }
    }

    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|field| (field.name.as_str(), field.text.expose_secret()))
    }

    /// The fields that are not secret.
    pub fn public_fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields().zip(&self.fields).filter(|(_, field)| !field.is_secret).map(|(pair, _)| pair)
    }

    pub fn field(&self, name: &str) -> Result<&str, FieldError> {
        let found = self.fields().find(|(key, _)| *key == name);
        found.map(|(_, text)| text).ok_or_else(|| self.unknown_field_error(name, &[]))
    }

    /// The versions in the key ring, or `None` if the credential is not a key ring.
    pub fn ring(&self) -> Option<Vec<u32>> {
        let field = self.fields.iter().find(|field| field.name == "ring" && !field.is_secret)?;
        field.text.expose_secret().split_terminator(',').map(|version| version.parse().ok()).collect()
    }

    /// Whether this is a key ring before its first rotation, or after the revocation of its current key.
    pub fn has_no_current_key(&self) -> bool {
        self.version == 0 && self.ring().is_some()
    }

    /// `extra_names` are listed as available in addition to the fields.
    fn unknown_field_error(&self, name: &str, extra_names: &[&str]) -> FieldError {
        if self.has_no_current_key() && CURRENT_KEY_FIELDS.contains(&name) {
            return FieldError::NoCurrentKey { credential: self.credential.clone(), field: name.to_owned() };
        }
        if name == SIGNING_KEY && self.ring().is_some() && self.field("public_key").is_ok() {
            return FieldError::NotSigner { credential: self.credential.clone() };
        }
        let mut available: Vec<String> = self.fields().map(|(key, _)| key.to_owned()).collect();
        available.extend(extra_names.iter().map(|extra| (*extra).to_owned()));
        FieldError::Unknown { credential: self.credential.clone(), field: name.to_owned(), available }
    }

    /// The connection URLs, which are computed from the fields.
    pub fn urls(&self) -> Vec<(&'static str, String)> {
        connection_urls(|name| self.fields().find(|(key, _)| *key == name).map(|(_, text)| text))
    }

    /// Resolves a name in a template: a field, a connection URL, `credential` or `version`.
    pub fn lookup(&self, name: &str) -> Result<String, FieldError> {
        match name {
            "credential" => Ok(self.credential.clone()),
            "version" => Ok(self.version.to_string()),
            name => self.field(name).map(str::to_owned).or_else(|_| {
                let urls = self.urls();
                let url_names: Vec<&str> = urls.iter().map(|(key, _)| *key).collect();
                let url = urls.into_iter().find(|(key, _)| *key == name);
                url.map(|(_, url)| url).ok_or_else(|| self.unknown_field_error(name, &url_names))
            }),
        }
    }

    /// Whether all fields are equal, regardless of the version number.
    pub fn has_same_fields(&self, other: &Self) -> bool {
        self.fields().eq(other.fields())
    }

    /// Redacts this value's secrets in a text, also where they are part of a URL.
    pub fn redact(&self, text: &str) -> String {
        // A program may print one key of a list.
        let keys = self.ring().and(self.field("keys").ok()).unwrap_or_default().split(',');
        text::redaction::redact(
            text,
            self.secrets().chain(keys.filter(|key| key.len() >= MIN_REDACTED_BYTES)),
        )
    }

    /// Whether a text contains one of this value's secrets in full.
    pub fn has_secret_in(&self, text: &str) -> bool {
        self.secrets().any(|secret| text.contains(secret) || text.contains(&percent_encode(secret)))
    }

    fn secrets(&self) -> impl Iterator<Item = &str> {
        let secrets = self.fields.iter().filter(|field| field.is_secret);
        secrets.map(|field| field.text.expose_secret()).filter(|secret| secret.len() >= MIN_REDACTED_BYTES)
    }
}

/// Returns the environment variable name for a field, such as `ORDERS_DB_PASSWORD`.
pub fn env_variable_name(credential: &str, field: &str) -> String {
    let normalize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = format!("{credential}_{field}").chars().map(normalize).collect();
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Returns version 3 of `orders-db` with this password.
    pub fn value(password: &str) -> CredentialValue {
        version(3, password)
    }

    pub fn version(version: u32, password: &str) -> CredentialValue {
        let pairs = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
        };
        let response = GetSecretResponse {
            version,
            username: "app_a".into(),
            password: password.into(),
            connection: pairs(&[("engine", "postgres"), ("host", "db.example"), ("port", "5432")]),
            ..GetSecretResponse::default()
        };
        CredentialValue::new("orders-db", response)
    }

    /// Returns a ring of the shared secrets `key-1`, `key-2` and so on.
    pub fn ring(current: u32, versions: &[u32]) -> CredentialValue {
        let join = |prefix: &str| {
            Vec::from_iter(versions.iter().map(|version| format!("{prefix}{version}"))).join(",")
        };
        let key = (current != 0).then(|| ("key".into(), format!("key-{current}")));
        let response = GetSecretResponse {
            version: current,
            connection: [("ring".into(), join(""))].into(),
            secrets: key.into_iter().chain([("keys".into(), join("key-"))]).collect(),
            ..GetSecretResponse::default()
        };
        CredentialValue::new("orders-db", response)
    }

    #[test]
    fn each_key_of_a_ring_is_redacted() {
        assert_eq!(ring(2, &[2, 1]).redact("cannot load key-1"), "cannot load …");
    }

    #[test]
    fn variable_names_are_valid_in_shells() {
        assert_eq!(env_variable_name("orders-db", "password"), "ORDERS_DB_PASSWORD");
        assert_eq!(env_variable_name("2nd.db", "id"), "_2ND_DB_ID");
    }

    #[test]
    fn secrets_are_redacted_but_usernames_are_not() {
        let value = value("s3cret-word");
        assert_eq!(value.redact("app_a: `s3cret-word` is refused"), "app_a: `…` is refused");
        assert!(!format!("{value:?}").contains("s3cret"));
        let value = version(1, "s3cret/word");
        assert_eq!(value.redact(&value.lookup("url").unwrap()), "postgresql://app_a:…@db.example:5432");
    }
}
