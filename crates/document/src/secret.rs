//! References to secrets in declarations, and the logins that commands reveal.

use std::{borrow::Cow, collections::BTreeMap, fmt, path::PathBuf};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::Timestamp;
use api::v1;

/// The location of a secret, never the secret itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretRef {
    /// A path relative to the directory of the document.
    File(PathBuf),
    /// An environment variable.
    Env(String),
}

/// A login with its password.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Login {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    pub username: String,
    #[serde(serialize_with = "exposed", skip_serializing_if = "is_empty")]
    #[schemars(with = "String")]
    pub password: SecretString,
    /// Secrets in addition to or instead of the password, by name
    #[serde(serialize_with = "all_exposed", skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub secrets: BTreeMap<String, SecretString>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    /// Connection parameters of the target, such as host and port
    pub connection: BTreeMap<String, String>,
}

impl From<v1::GetSecretResponse> for Login {
    fn from(wire: v1::GetSecretResponse) -> Self {
        Self {
            version: Some(wire.version),
            username: wire.username,
            password: wire.password.into(),
            secrets: wire.secrets.into_iter().map(|(name, secret)| (name, secret.into())).collect(),
            expires: None,
            connection: wire.connection,
        }
    }
}

impl From<v1::RevealGrantResponse> for Login {
    fn from(wire: v1::RevealGrantResponse) -> Self {
        Self {
            version: None,
            username: wire.username,
            password: wire.password.into(),
            secrets: BTreeMap::new(),
            expires: Some(Timestamp(wire.expires_ms)),
            connection: wire.connection,
        }
    }
}

pub(super) fn exposed<S: Serializer>(secret: &SecretString, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(secret.expose_secret())
}

fn all_exposed<S: Serializer>(
    secrets: &BTreeMap<String, SecretString>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(secrets.iter().map(|(name, secret)| (name, secret.expose_secret())))
}

fn is_empty(secret: &SecretString) -> bool {
    secret.expose_secret().is_empty()
}

impl JsonSchema for SecretRef {
    fn schema_name() -> Cow<'static, str> {
        "SecretRef".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let variant = |name: &str, description: &str| {
            json_schema!({
                "type": "object",
                "properties": { name: { "type": "string", "description": description } },
                "required": [name],
                "additionalProperties": false,
            })
        };
        json_schema!({
            "description": "The location of the secret; a literal value is not allowed",
            "oneOf": [
                variant("file", "A path relative to this file's directory; only the file's owner and group may read it"),
                variant("env", "An environment variable"),
            ],
        })
    }
}

impl<'de> Deserialize<'de> for SecretRef {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SecretRefVisitor)
    }
}

const LITERAL_SECRET_MESSAGE: &str =
    "a literal secret is not allowed in the file: write `{file: PATH}` or `{env: VARIABLE}`";

#[derive(Deserialize)]
#[serde(field_identifier, rename_all = "lowercase")]
enum SecretRefField {
    File,
    Env,
}

struct SecretRefVisitor;

/// Rejects a literal of any type, without including it in the error.
macro_rules! refuse {
    ($($visit:ident($type:ty))*) => {$(
        fn $visit<E: de::Error>(self, _secret: $type) -> Result<SecretRef, E> {
            Err(E::custom(LITERAL_SECRET_MESSAGE))
        }
    )*};
}

impl<'de> de::Visitor<'de> for SecretRefVisitor {
    type Value = SecretRef;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("`{file: PATH}` or `{env: VARIABLE}`")
    }

    refuse! { visit_str(&str) visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) }

    fn visit_map<M: de::MapAccess<'de>>(self, mut map: M) -> Result<SecretRef, M::Error> {
        let reference = match map.next_key::<SecretRefField>()? {
            Some(SecretRefField::File) => SecretRef::File(map.next_value()?),
            Some(SecretRefField::Env) => SecretRef::Env(map.next_value()?),
            None => {
                return Err(de::Error::custom(
                    "the location of the secret is missing: write `{file: PATH}` or `{env: VARIABLE}`",
                ));
            }
        };
        match map.next_key::<SecretRefField>()? {
            None => Ok(reference),
            Some(SecretRefField::File | SecretRefField::Env) => {
                Err(de::Error::custom("set `file` or `env`, not both"))
            }
        }
    }
}
