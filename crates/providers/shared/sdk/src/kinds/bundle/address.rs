//! The address keys of a secret. In a secret that Revolve created, they follow the target. A secret that existed before
//! keeps its own address, because applications may reach the target through a pooler or use another database.

use std::collections::BTreeMap;

use secrecy::SecretString;
use serde_json::{Map, Value};
use types::target::Target;

use super::{Bundle, parse_json_object};
use crate::{Fault, TargetAddress};

/// The key under which a secret lists its kept address keys, separated by commas. The list is stored in the secret so
/// that it survives a restore, and still applies when another credential takes the secret over.
pub(super) const KEPT_KEYS: &str = "revolve_keeps";

/// The target's parameters that declare an address key for consumers.
const CONSUMER_PARAMS: [(&str, &str); 3] =
    [("host", "consumer_host"), ("port", "consumer_port"), ("dbname", "consumer_database")];

/// Longest value that a notice quotes.
const MAX_QUOTED_BYTES: usize = 253;

/// Where the value of an address key comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddressSource {
    /// The target declares the value for consumers, and it overrides the secret's.
    Declared,
    /// The secret keeps its own value. `None` if the key stays absent.
    Kept(Option<Value>),
}

pub(super) fn declared_sources(target: &Target) -> BTreeMap<&'static str, AddressSource> {
    let declared = CONSUMER_PARAMS.into_iter().filter(|(_, param)| target.params.contains_key(*param));
    declared.map(|(key, _)| (key, AddressSource::Declared)).collect()
}

impl Bundle {
    /// Returns the bundle to write over the secret `stored`. It uses the address that the secret keeps, also in
    /// templates.
    pub fn keeping_address_of(&self, stored: Option<&SecretString>) -> Result<Self, Fault> {
        if self.is_in_place() {
            return self.rewrite(stored).map(|_| self.clone());
        }
        let (stored, mut bundle) = (parse_json_object(stored), self.clone());
        for (key, _) in self.target_address() {
            if secret_owns_key(&stored, key) && !self.is_declared(key) {
                bundle.address_sources.insert(key, AddressSource::Kept(stored.get(key).cloned()));
            }
        }
        bundle.fill_keys(&self.templates, &[]).map_err(Fault::rejected)
    }

    /// Drops the kept values, for a store that removes every key of a bundle on rollback.
    pub fn without_kept_values(mut self) -> Self {
        for source in self.address_sources.values_mut() {
            if let AddressSource::Kept(value) = source {
                *value = None;
            }
        }
        self
    }

    /// Describes where the secret's own address differs from the target's, and which of the two a rotation leaves
    /// there.
    pub fn address_notices(&self, stored: Option<&SecretString>) -> Vec<String> {
        if self.is_in_place() {
            return Vec::new();
        }
        let stored = parse_json_object(stored);
        let (mut kept_descriptions, mut notices) = (Vec::new(), Vec::new());
        for (key, target_value) in self.target_address() {
            let (Some(stored_value), Some(target_value)) =
                (stored.get(key).map(value_to_text), target_value.as_ref().map(value_to_text))
            else {
                continue;
            };
            if !secret_owns_key(&stored, key) || stored_value == target_value {
                continue;
            }
            let stored_value = quote_if_plain(&stored_value);
            if self.is_declared(key) {
                notices.push(format!(
                    "the next rotation replaces `{key}` {stored_value} with `{target_value}`, which is declared for consumers"
                ));
            } else {
                kept_descriptions.push(format!("`{key}` {stored_value} (the target has `{target_value}`)"));
            }
        }
        if !kept_descriptions.is_empty() {
            notices.push(format!(
                "rotations keep its {}; edit the secret to change that",
                kept_descriptions.join(", ")
            ));
        }
        notices
    }

    pub(super) fn target_address(&self) -> [(&'static str, Option<Value>); 4] {
        let TargetAddress { engine, host, port, database } = self.address.clone();
        [
            ("engine", Some(engine.into())),
            ("host", host.map(Value::from)),
            ("port", port.map(Value::from)),
            ("dbname", database.map(Value::from)),
        ]
    }

    pub(super) fn written_address(&self) -> [(&'static str, Option<Value>); 4] {
        self.target_address().map(|(key, target_value)| match self.address_sources.get(key) {
            Some(AddressSource::Kept(stored_value)) => (key, stored_value.clone()),
            Some(AddressSource::Declared) | None => (key, target_value),
        })
    }

    pub(super) fn kept_keys(&self) -> impl Iterator<Item = &'static str> {
        self.address_sources.keys().copied().filter(|key| !self.is_declared(key))
    }

    pub(super) fn is_declared(&self, key: &str) -> bool {
        self.address_sources.get(key) == Some(&AddressSource::Declared)
    }
}

/// Whether an address key belongs to the secret, not to Revolve.
fn secret_owns_key(stored: &Map<String, Value>, key: &str) -> bool {
    if let Some(listed) = stored.get(KEPT_KEYS).and_then(Value::as_str) {
        return listed.split(',').any(|listed| listed.trim() == key);
    }
    let has = |key: &str| stored.get(key).is_some_and(|value| !value.is_null() && value.as_str() != Some(""));
    let is_written_by_revolve = has("credential") && has("version");
    // An address with a host counts as complete: adding the target's port or database would override the
    // application's defaults.
    !is_written_by_revolve && (has(key) || has("host"))
}

pub(super) fn value_to_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Quotes a value if it is a plain name. Anything else could be a URL that contains a password.
fn quote_if_plain(value: &str) -> String {
    let is_plain =
        value.len() <= MAX_QUOTED_BYTES && value.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
    if is_plain { format!("`{value}`") } else { "[not shown]".to_owned() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use types::target::SecretPolicy;

    use super::*;
    use crate::Login;

    fn bundle(params: &[(&str, &str)]) -> Bundle {
        let params = [("host", "db"), ("admin_user", "revolve")].iter().chain(params);
        let target = Target {
            name: "orders".parse().unwrap(),
            provider: "postgres".into(),
            params: params.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        let login = Login::new("app", SecretString::from("new"));
        let keys = [("URL".to_owned(), "{{host}}:{{port}}/{{dbname}}".to_owned())].into();
        let param =
            |name: &str, default: &str| target.params.get(name).map_or(default, String::as_str).to_owned();
        let address = TargetAddress {
            engine: "postgres".into(),
            host: Some(param("consumer_host", "db")),
            port: param("consumer_port", "5432").parse().ok(),
            database: Some(param("consumer_database", "postgres")),
        };
        Bundle::at_address(&"shop".parse().unwrap(), 2, &target, &login, address).with_keys(&keys).unwrap()
    }

    fn secret_after_rotation(bundle: &Bundle, stored: &Value) -> Value {
        let stored = SecretString::from(stored.to_string());
        parse_json_object(Some(
            &bundle.keeping_address_of(Some(&stored)).unwrap().to_json_merged(Some(&stored)),
        ))
        .into()
    }

    fn address(secret: &Value) -> Value {
        json!(["engine", "host", "port", "dbname", "URL"].map(|key| &secret[key]))
    }

    #[test]
    fn only_an_address_that_revolve_did_not_write_is_kept() {
        let target_address = json!(["postgres", "db", 5432, "postgres", "db:5432/postgres"]);
        for (stored, expected) in [
            (json!({}), target_address.clone()),
            (json!({ "username": "app", "host": "" }), target_address.clone()),
            (json!({ "host": "before-the-move", "credential": "shop", "version": 1 }), target_address),
            (
                json!({ "engine": "aurora", "host": "pool", "port": "6432", "dbname": "shop" }),
                json!(["aurora", "pool", "6432", "shop", "pool:6432/shop"]),
            ),
            (json!({ "host": "pool" }), json!([null, "pool", null, null, "pool:5432/postgres"])),
            (json!({ "dbname": "shop" }), json!(["postgres", "db", 5432, "shop", "db:5432/shop"])),
            (
                json!({ "host": "pool", "port": 1, "credential": "shop", "version": 1, "revolve_keeps": "x, host" }),
                json!(["postgres", "pool", 5432, "postgres", "pool:5432/postgres"]),
            ),
        ] {
            let first = secret_after_rotation(&bundle(&[]), &stored);
            assert_eq!(address(&first), expected, "{stored}");
            assert_eq!(
                secret_after_rotation(&bundle(&[]), &first),
                first,
                "the next rotation after {stored}"
            );
        }
    }

    #[test]
    fn a_template_may_use_a_database_that_only_the_secret_names() {
        let mut plain = bundle(&[]);
        plain.address.database = None;
        let bundle = plain.with_keys(&plain.templates).unwrap();
        assert_eq!(secret_after_rotation(&bundle, &json!({ "dbname": "shop" }))["URL"], "db:5432/shop");
        let fault = bundle.keeping_address_of(None).unwrap_err();
        assert!(fault.message.contains("there is no field `dbname`"), "{fault}");
    }

    #[test]
    fn an_address_declared_for_consumers_replaces_the_secrets_own_after_a_notice() {
        let bundle = bundle(&[("consumer_host", "proxy")]);
        let stored = json!({ "host": "pool", "port": "5432", "dbname": "x://app:hunter2@db" });
        assert_eq!(
            bundle.address_notices(Some(&stored.to_string().into())),
            [
                "the next rotation replaces `host` `pool` with `proxy`, which is declared for consumers",
                "rotations keep its `dbname` [not shown] (the target has `postgres`); edit the secret to change that",
            ]
        );
        let after = secret_after_rotation(&bundle, &stored);
        assert_eq!(
            (&after["host"], &after[KEPT_KEYS]),
            (&json!("proxy"), &json!("dbname,engine,port,at=proxy:5432"))
        );
    }
}
