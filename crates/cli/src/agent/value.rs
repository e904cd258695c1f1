//! One version of a credential as an application reads it: fields with a name.

use client::v1::GetSecretResponse;
use model::placeholder::quoted_for_url;
use secrecy::{ExposeSecret as _, SecretString};

use super::url::connection_urls;

/// Shorter ones turn up in any text by chance.
const HIDDEN_BYTES: usize = 4;

/// One version of a credential. Its `Debug` shows no field.
#[derive(Clone)]
pub struct Value {
    pub credential: String,
    pub version: u32,
    fields: Vec<Field>,
}

#[derive(Clone)]
struct Field {
    name: String,
    text: SecretString,
    is_secret: bool,
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "version {} of `{}`", self.version, self.credential)
    }
}

impl Value {
    /// What the cluster answers, under the names that stores use too.
    pub fn new(credential: &str, answer: GetSecretResponse) -> Self {
        let GetSecretResponse { version, username, password, connection, secrets } = answer;
        let password = (!password.is_empty()).then_some(("password".to_owned(), password));
        let open = connection.into_iter().chain([("username".to_owned(), username)]);
        let open = open.map(|(name, text)| Field { name, text: text.into(), is_secret: false });
        let secret = password.into_iter().chain(secrets);
        let secret = secret.map(|(name, text)| Field { name, text: text.into(), is_secret: true });
        Self { credential: credential.to_owned(), version, fields: open.chain(secret).collect() }
    }

    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields.iter().map(|field| (field.name.as_str(), field.text.expose_secret()))
    }

    pub fn field(&self, name: &str) -> anyhow::Result<&str> {
        let found = self.fields().find(|(known, _)| *known == name);
        found.map(|(_, text)| text).ok_or_else(|| {
            let known: Vec<&str> = self.fields().map(|(name, _)| name).collect();
            anyhow::anyhow!("`{}` has no field `{name}`; it has {}", self.credential, known.join(", "))
        })
    }

    /// The connection URLs, which are computed from the fields.
    pub fn urls(&self) -> Vec<(&'static str, String)> {
        connection_urls(|name| self.fields().find(|(known, _)| *known == name).map(|(_, text)| text))
    }

    /// What a name means in a template: a field, a connection URL, `credential` or `version`.
    pub fn lookup(&self, name: &str) -> Result<String, String> {
        match name {
            "credential" => Ok(self.credential.clone()),
            "version" => Ok(self.version.to_string()),
            name => self.field(name).map(str::to_owned).or_else(|error| {
                let urls = self.urls();
                let url_names: String = urls.iter().flat_map(|(name, _)| [", ", *name]).collect();
                let url = urls.into_iter().find(|(known, _)| *known == name);
                url.map(|(_, url)| url).ok_or_else(|| format!("{error}{url_names}"))
            }),
        }
    }

    /// Whether an application would notice no difference.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.fields().eq(other.fields())
    }

    /// Redacts this value's secrets in a text, also where they are part of a URL.
    pub fn hide_in(&self, text: &str) -> String {
        let secrets = self.fields.iter().filter(|field| field.is_secret);
        let secrets = secrets.map(|field| field.text.expose_secret()).filter(|it| it.len() >= HIDDEN_BYTES);
        secrets.fold(text.to_owned(), |text, secret| {
            text.replace(secret, "…").replace(&quoted_for_url(secret), "…")
        })
    }
}

/// The name of a field as a variable, such as `ORDERS_DB_PASSWORD`.
pub fn variable(credential: &str, field: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    let name: String = format!("{credential}_{field}").chars().map(plain).collect();
    if name.starts_with(|c: char| c.is_ascii_digit()) { format!("_{name}") } else { name }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A value with this password, at a target whose name no format may take for more than text.
    pub fn value(password: &str) -> Value {
        version(3, password)
    }

    pub fn version(version: u32, password: &str) -> Value {
        let pairs = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
        };
        let answer = GetSecretResponse {
            version,
            username: "app_a".into(),
            password: password.into(),
            connection: pairs(&[("engine", "postgres"), ("host", "db.example"), ("port", "5432")]),
            ..GetSecretResponse::default()
        };
        Value::new("orders-db", answer)
    }

    #[test]
    fn a_variable_is_one_that_shells_take() {
        assert_eq!(variable("orders-db", "password"), "ORDERS_DB_PASSWORD");
        assert_eq!(variable("2nd.db", "id"), "_2ND_DB_ID");
    }

    #[test]
    fn secrets_are_hidden_and_names_are_not() {
        let value = value("s3cret-word");
        assert_eq!(value.hide_in("app_a: `s3cret-word` is refused"), "app_a: `…` is refused");
        assert!(!format!("{value:?}").contains("s3cret"));
        let value = version(1, "s3cret/word");
        assert_eq!(value.hide_in(&value.lookup("url").unwrap()), "postgresql://app_a:…@db.example:5432");
    }
}
