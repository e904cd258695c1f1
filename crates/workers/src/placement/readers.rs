//! Checks that the applications which read a secret would still find a whole login in it after a rotation.

use provider_sdk::{Fault, Login, bundle::Bundle, store::StoredSecret};
use secrecy::ExposeSecret as _;
use serde_json::{Map, Value};

/// A shorter id, such as a row number, may equal an unrelated value. It counts only under a name that suggests a login.
const MIN_DISTINCTIVE_ID_BYTES: usize = 8;
const ID_NAME_PARTS: [&str; 6] = ["user", "login", "key", "token", "client", "access"];

/// What the readers of a secret log in with before a rotation.
#[derive(Clone, Debug)]
pub(crate) enum ReaderLogin {
    /// One of the credential's users.
    User,
    /// The id of a key, which each rotation changes. It is unknown before the first version.
    KeyId(Option<String>),
}

impl ReaderLogin {
    pub(crate) fn new(has_id_as_username: bool, current: Option<&Login>) -> Self {
        if !has_id_as_username {
            return Self::User;
        }
        Self::KeyId(current.filter(|login| !login.material.is_empty()).map(|login| login.principal.clone()))
    }

    /// Fails if writing `bundle` would change the format of the secret, or leave an outdated user name or key id in it.
    pub(crate) fn check(
        &self,
        users: &[String],
        stored: &StoredSecret,
        bundle: &Bundle,
    ) -> Result<(), Fault> {
        // Rewriting with a dummy user name shows which keys a rotation would leave with the current name.
        let rewritten = if bundle.is_in_place() {
            let renamed = Bundle { login: Login::new("*", bundle.login.material.clone()), ..bundle.clone() };
            renamed.rewrite(stored.data.as_ref()).ok()
        } else {
            None
        };
        let text = rewritten.as_ref().or(stored.data.as_ref()).map_or("", |data| data.expose_secret());
        let fields = match serde_json::from_str::<Map<String, Value>>(text) {
            Ok(fields) => fields,
            Err(_) if bundle.is_in_place() || text.trim().is_empty() => return Ok(()),
            Err(_) => {
                return Err(Fault::rejected(
                    "the secret is not a JSON object, and a rotation would write one: keep its format with \
                     `keys: {value: in-place}` or, if the store has it, `format: value`; or set the secret to `{}`",
                ));
            }
        };
        if let Some((key, _)) = fields.iter().find(|(_, value)| has_rounded_number(value)) {
            return Err(Fault::rejected(format!(
                "key `{}` has a number beyond 64 bits, which a rotation could round: put it in quotes",
                key.escape_debug()
            )));
        }
        // Revolve writes `version` together with `credential`, so a `version` without it belongs to an application.
        if !bundle.is_in_place() && fields.contains_key("version") && !fields.contains_key("credential") {
            return Err(Fault::rejected(
                "a rotation would overwrite the secret's own key `version`: rename that key, or name another `path`",
            ));
        }
        for (key, value) in fields.iter().filter(|(key, _)| bundle.is_in_place() || !bundle.owns_key(key)) {
            let Some(path) = self.find_in(key, value, users, bundle) else { continue };
            let advice = if path == *key {
                format!("add `{}: username` to the store's `keys`", key.escape_debug())
            } else {
                "move it to the top level, declare it as `username` in the store's `keys`".to_owned()
            };
            let instead = if bundle.is_in_place() { " and replace `in-place` with `password`" } else { "" };
            return Err(Fault::rejected(format!(
                "each rotation changes the user name or key id, and none would write `{}`: \
                 {advice}{instead}, or remove that key",
                path.escape_debug()
            )));
        }
        Ok(())
    }

    /// Returns the path of a user name or key id in `value`. The JSON parser limits the depth.
    fn find_in(&self, path: &str, value: &Value, users: &[String], bundle: &Bundle) -> Option<String> {
        let text = match value {
            Value::Object(fields) => {
                return fields
                    .iter()
                    .find_map(|(key, value)| self.find_in(&format!("{path}.{key}"), value, users, bundle));
            }
            Value::Array(items) => {
                return items
                    .iter()
                    .enumerate()
                    .find_map(|(index, item)| self.find_in(&format!("{path}.{index}"), item, users, bundle));
            }
            Value::String(text) => text.trim().to_owned(),
            Value::Number(number) => number.to_string(),
            Value::Null | Value::Bool(_) => return None,
        };
        self.holds_changing_name(path, &text, users, bundle).then(|| path.to_owned())
    }

    /// Whether this key holds a user name or key id that changes.
    fn holds_changing_name(&self, key: &str, value: &str, users: &[String], bundle: &Bundle) -> bool {
        let name = key.to_lowercase();
        match self {
            // A rewrite in place finds the user by itself.
            Self::User if users.len() < 2 || bundle.is_in_place() => false,
            Self::User => {
                (name.contains("user") || name.contains("login")) && users.iter().any(|user| user == value)
            }
            Self::KeyId(Some(id)) => {
                let is_id_name = name == "id"
                    || name.ends_with(".id")
                    || ID_NAME_PARTS.into_iter().any(|part| name.contains(part));
                id == value && (is_id_name || id.len() >= MIN_DISTINCTIVE_ID_BYTES)
            }
            // There is no id to compare yet, so the prefix must show that `S3_KEY_ID` belongs to the declared `S3_SECRET`.
            Self::KeyId(None) => {
                name.ends_with("key_id")
                    && bundle
                        .templates
                        .keys()
                        .any(|other| other.split(['_', '.']).next() == key.split(['_', '.']).next())
                    && !bundle.templates.values().any(|source| source.contains("username"))
            }
        }
    }
}

/// The JSON parser reads an integer beyond 64 bits as a floating-point number.
fn has_rounded_number(value: &Value) -> bool {
    match value {
        Value::Number(number) => {
            number.is_f64() && number.as_f64().is_some_and(|float| float.abs() >= 2_f64.powi(63))
        }
        Value::Array(items) => items.iter().any(has_rounded_number),
        Value::Object(fields) => fields.values().any(has_rounded_number),
        Value::Null | Value::Bool(_) | Value::String(_) => false,
    }
}
