//! Hides the logins that a server was given in what it sends back.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use rmcp::model::JsonObject;
use secrecy::{ExposeSecret as _, SecretString};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::message::Message;
use crate::{Refusal, http::Mask, session::Login};

/// A server may still tell of a login that has been replaced.
const LOGINS: usize = 4;
/// Shorter parts of a secret would be found in other texts.
const MIN_PART_BYTES: usize = 8;

#[derive(Default)]
pub struct Secrets(Mutex<VecDeque<Arc<Hidden>>>);

struct Hidden {
    digest: Vec<u8>,
    mask: Mask,
    /// What is left of a secret in a log that is read by lines, or in a file that is sent as base64.
    parts: Vec<SecretString>,
}

impl Secrets {
    /// Before the server gets the login.
    pub fn learn(
        &self,
        login: Option<&Login>,
        mask: impl FnOnce(&Login) -> Result<Mask, Refusal>,
    ) -> Result<(), Refusal> {
        let Some(login) = login else { return Ok(()) };
        let start = Sha256::new().chain_update(login.username());
        let digest = login.secrets().fold(start, |hash, secret| hash.chain_update(secret.expose_secret()));
        let digest = digest.finalize().to_vec();
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.iter().all(|hidden| hidden.digest != digest) {
            let parts = login.secrets().flat_map(|secret| parts(secret.expose_secret())).collect();
            known.push_front(Arc::new(Hidden { digest, mask: mask(login)?, parts }));
            known.truncate(LOGINS);
        }
        Ok(())
    }

    pub fn remove_from(&self, message: &mut Message) {
        let (fields, value) = match message {
            Message::Request(request) => (request.request.params.as_mut(), None),
            Message::Notification(notification) => (notification.notification.params.as_mut(), None),
            Message::Response(response) => (None, Some(&mut response.result)),
            Message::Error(error) => {
                self.remove_from_text(error.error.message.to_mut());
                (None, error.error.data.as_mut())
            }
        };
        let known = self.known();
        if let Some(fields) = fields {
            known.iter().for_each(|hidden| hidden.hide_fields(fields));
        }
        if let Some(value) = value {
            known.iter().for_each(|hidden| hidden.hide(value));
        }
    }

    pub fn remove_from_text(&self, text: &mut String) {
        self.known().iter().for_each(|hidden| hidden.hide_text(text));
    }

    fn known(&self) -> VecDeque<Arc<Hidden>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Hidden {
    fn hide(&self, value: &mut Value) {
        match value {
            Value::String(text) => self.hide_text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.hide(item)),
            Value::Object(fields) => self.hide_fields(fields),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    fn hide_fields(&self, fields: &mut JsonObject) {
        for (mut key, mut value) in std::mem::take(fields) {
            self.hide_text(&mut key);
            self.hide(&mut value);
            fields.insert(key, value);
        }
    }

    fn hide_text(&self, text: &mut String) {
        let masked = self.mask.hide(text.as_bytes());
        if masked != text.as_bytes() {
            *text = String::from_utf8_lossy(&masked).into_owned();
        }
        for part in self.parts.iter().map(|part| part.expose_secret()) {
            if text.contains(part) {
                *text = text.replace(part, &"*".repeat(part.len()));
            }
        }
    }
}

fn parts(secret: &str) -> Vec<SecretString> {
    // Within a longer text a secret begins at one of three places of a group of base64. These are its whole groups.
    let encoded = (0..3).filter_map(|skipped| {
        let rest = secret.as_bytes().get(skipped..)?;
        Some(BASE64_STANDARD_NO_PAD.encode(&rest[..rest.len() / 3 * 3]))
    });
    let parts = secret.lines().map(str::to_owned).chain(encoded);
    parts.filter(|part| part.len() >= MIN_PART_BYTES).map(SecretString::from).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_secret_is_hidden_in_keys_lines_and_files() {
        let secret = "first-line-of-it\nsecond-line-of-it";
        let hidden = Hidden { digest: Vec::new(), mask: Mask::default(), parts: parts(secret) };
        let mut value = json!({"first-line-of-it": ["key: second-line-of-it", 7]});
        hidden.hide(&mut value);
        assert_eq!(value, json!({"****************": ["key: *****************", 7]}));
        for before in ["", "K", "K=", "KE="] {
            let mut file = BASE64_STANDARD_NO_PAD.encode(format!("{before}{secret} and more"));
            hidden.hide_text(&mut file);
            assert!(file.contains(&"*".repeat(40)), "{file}");
        }
    }
}
