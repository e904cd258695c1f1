//! The bundle: everything a consumer needs for one login, replaced atomically.

mod address;
mod in_place;
mod server;

use std::collections::BTreeMap;

use secrecy::{ExposeSecret, SecretString};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Map, Value};
use text::placeholder::{self, PlaceholderError};
use types::{name::CredentialName, target::Target};

pub use self::address::AddressSource;
use self::address::KEPT_KEYS;
pub use self::in_place::IN_PLACE;
pub use self::server::{IN_PLACE_AT, SecretServers, server_name};
use crate::{Login, Material, TargetAddress, params::ParamError, target};

/// The keys of a bundle in JSON.
pub const BUNDLE_KEYS: [&str; 9] =
    ["engine", "host", "port", "dbname", "username", "password", "credential", "version", KEPT_KEYS];

/// The fields that say where consumers connect. Several credentials may write the same one.
pub const ADDRESS_FIELDS: [&str; 4] = ["engine", "host", "port", "dbname"];

/// A declared key of a bundle cannot be filled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BundleKeyError {
    #[error("key `{key}` is reserved: Revolve already writes it")]
    Reserved { key: String },
    #[error("key `{key}`: {error}")]
    UnknownField { key: String, error: UnknownFieldError },
    #[error("key `{key}`: {error}")]
    Template { key: String, error: PlaceholderError<UnknownFieldError> },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no field `{name}`; there are {}", .available.join(", "))]
pub struct UnknownFieldError {
    name: String,
    available: Vec<String>,
}

/// One version of a credential, as stores hold it and consumers read it.
#[derive(Clone, Debug)]
pub struct Bundle {
    pub credential: CredentialName,
    pub version: u32,
    /// Where consumers connect.
    pub address: TargetAddress,
    pub login: Login,
    /// The values of the additional keys that were declared, such as `DB_PASSWORD`.
    pub extra_keys: Material,
    /// The declarations from which `extra_keys` was filled.
    pub templates: BTreeMap<String, String>,
    /// The address keys that do not simply follow the target.
    pub address_sources: BTreeMap<&'static str, AddressSource>,
}

impl Bundle {
    /// The bundle of a version, with the address from the target's parameters.
    pub fn new(
        credential: &CredentialName,
        version: u32,
        target: &Target,
        login: &Login,
    ) -> Result<Self, ParamError> {
        let address = target::find_target_kind(&target.provider)?.address(target)?;
        Ok(Self::at_address(credential, version, target, login, address))
    }

    fn at_address(
        credential: &CredentialName,
        version: u32,
        target: &Target,
        login: &Login,
        address: TargetAddress,
    ) -> Self {
        Self {
            credential: credential.clone(),
            version,
            address,
            login: login.clone(),
            extra_keys: Material::default(),
            templates: BTreeMap::new(),
            address_sources: address::declared_sources(target),
        }
    }

    /// Returns a copy with additional keys, each declared as a field name or as a template over the fields. An address
    /// field that the target lacks is not an error yet, because the secret may have it: stores fill the keys again
    /// after reading the secret.
    pub fn with_keys(&self, keys: &BTreeMap<String, String>) -> Result<Self, BundleKeyError> {
        self.fill_keys(keys, &self.target_address().map(|(key, _)| key))
    }

    fn fill_keys(
        &self,
        keys: &BTreeMap<String, String>,
        optional_fields: &[&str],
    ) -> Result<Self, BundleKeyError> {
        let plain = Self { extra_keys: Material::default(), ..self.clone() };
        // An in-place bundle adds no keys. It only replaces the login inside the existing secret.
        if keys.values().any(|source| in_place::is_in_place_source(source)) {
            return Ok(Self { templates: keys.clone(), ..plain });
        }
        let mut fields = parse_json_object(Some(&plain.to_json()));
        fields.retain(|key, value| key != KEPT_KEYS && !value.is_null());
        // A template can use the target's value for a key that an existing secret lacks.
        for (key, value) in self.target_address() {
            if let Some(value) = value {
                fields.entry(key).or_insert(value);
            }
        }
        let text = |name: &str| match fields.get(name) {
            Some(Value::String(text)) => Ok(text.clone()),
            Some(other) => Ok(other.to_string()),
            None if optional_fields.contains(&name) => Ok(String::new()),
            // The target has not issued the secrets yet.
            None if self.login.material.is_empty() => Ok(String::new()),
            None => {
                Err(UnknownFieldError { name: name.to_owned(), available: fields.keys().cloned().collect() })
            }
        };
        if let Some(reserved) = keys.keys().find(|key| plain.owns_key(key)) {
            return Err(BundleKeyError::Reserved { key: reserved.clone() });
        }
        let filled = keys.iter().map(|(key, source)| {
            let filled = if source.contains("{{") {
                placeholder::fill(source, text)
                    .map_err(|error| BundleKeyError::Template { key: key.clone(), error })
            } else {
                text(source).map_err(|error| BundleKeyError::UnknownField { key: key.clone(), error })
            };
            filled.map(|text| (key.clone(), text.into()))
        });
        let extra_keys = Material::new(filled.collect::<Result<Vec<_>, _>>()?);
        Ok(Self { extra_keys, templates: keys.clone(), ..plain })
    }

    /// Serializes the bundle with the keys that AWS uses for database secrets (`engine`, `host`, `port`, `dbname`,
    /// `username`, `password`), plus `credential` and `version`. Other secrets appear under their own names. The same
    /// bundle always gives the same text.
    #[must_use]
    pub fn to_json(&self) -> SecretString {
        // A reallocation would leave a copy of the secrets in freed memory. So reserve 64 bytes for each name and 1 KiB for
        // the other fields, and multiply by six, which is the length of the longest JSON escape.
        let secrets: usize = self.secrets().map(|(_, secret)| secret.expose_secret().len() + 64).sum();
        let mut text = Vec::with_capacity(6 * (1_024 + secrets));
        serde_json::to_writer(&mut text, self).expect("strings and numbers can be written as JSON");
        String::from_utf8(text).expect("JSON is UTF-8").into()
    }

    /// Returns what to write over `stored`, whose address and unrelated keys are kept. Fails if it cannot be rewritten.
    pub fn merge_into(&self, stored: Option<&SecretString>) -> Result<SecretString, crate::Fault> {
        if self.is_in_place() {
            return self.rewrite(stored);
        }
        Ok(self.keeping_address_of(stored)?.to_json_merged(stored))
    }

    /// Like `to_json`, but keeps the unrelated keys of `other` if that is a JSON object. A secret that cannot be
    /// rewritten is returned unchanged, so stores should use [`Self::merge_into`].
    #[must_use]
    pub fn to_json_merged(&self, other: Option<&SecretString>) -> SecretString {
        if self.is_in_place() {
            return self.rewrite(other).unwrap_or_else(|_| other.cloned().unwrap_or_default());
        }
        let bundle_json = self.to_json();
        let mut unrelated = parse_json_object(other);
        unrelated.retain(|key, _| !self.owns_key(key));
        if unrelated.is_empty() {
            return bundle_json;
        }
        let unrelated = serde_json::to_string(&unrelated).expect("what was read as JSON can be written");
        // Concatenate the two objects.
        let (bundle_json, unrelated) =
            (bundle_json.expose_secret().trim_end_matches('}'), unrelated.trim_start_matches('{'));
        format!("{bundle_json},{unrelated}").into()
    }

    /// Removes this bundle from `current`: restores its keys from `before` and leaves the other keys unchanged.
    #[must_use]
    pub fn to_json_without(&self, current: &SecretString, before: Option<&SecretString>) -> SecretString {
        let (mut remaining, mut before) = (parse_json_object(Some(current)), parse_json_object(before));
        let is_written = |key: &str| self.owns_key(key) && !self.kept_keys().any(|kept| kept == key);
        remaining.retain(|key, _| !is_written(key));
        before.retain(|key, _| is_written(key));
        remaining.extend(before);
        serde_json::to_string(&remaining).expect("what was read as JSON can be written").into()
    }

    /// The bundle's secrets by key.
    fn secrets(&self) -> impl Iterator<Item = (&str, &SecretString)> {
        self.login.material.iter().chain(self.extra_keys.iter())
    }

    pub fn owns_key(&self, key: &str) -> bool {
        BUNDLE_KEYS.contains(&key) || self.secrets().any(|(name, _)| name == key)
    }

    /// Whether `json` is a bundle with the same user and secrets.
    #[must_use]
    pub fn has_same_login(&self, json: &SecretString) -> bool {
        if self.is_in_place() {
            return self.logins_in(json).iter().any(|login| login.password() == self.login.password());
        }
        let stored = parse_json_object(Some(json));
        let has = |name: &str, text: &str| stored.get(name).and_then(Value::as_str) == Some(text);
        has("username", &self.login.principal)
            && self.login.material.iter().all(|(name, secret)| has(name, secret.expose_secret()))
    }
}

/// Parses a JSON object. Returns an empty map for anything else.
pub fn parse_json_object(json: Option<&SecretString>) -> Map<String, Value> {
    json.and_then(|json| serde_json::from_str(json.expose_secret()).ok()).unwrap_or_default()
}

impl Serialize for Bundle {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (key, value) in self.written_address() {
            value.iter().try_for_each(|value| map.serialize_entry(key, value))?;
        }
        map.serialize_entry("username", &self.login.principal)?;
        for (name, secret) in self.secrets() {
            map.serialize_entry(name, secret.expose_secret())?;
        }
        map.serialize_entry("credential", self.credential.as_str())?;
        map.serialize_entry("version", &self.version)?;
        let kept: Vec<String> = self.kept_keys().map(str::to_owned).chain(self.server_mark()).collect();
        if !kept.is_empty() {
            map.serialize_entry(KEPT_KEYS, &kept.join(","))?;
        }
        map.end()
    }
}
