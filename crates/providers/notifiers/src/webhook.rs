//! Posts notifications as JSON, signed by Standard Webhooks 1.0 if a secret is set.

use std::path::PathBuf;

use async_trait::async_trait;
use aws_lc_rs::hmac;
use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use provider_sdk::{
    Fault, Material,
    http::{Http, check_url},
    notify::{Message, Note, NotifierKind, Params as Given, text::cut},
    params::{AccessError, Description, Form, Param, ParamError, Params},
    tls::CA_FILE,
};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use crate::{REQUEST_TIMEOUT, post};

/// The prefix of a secret in Standard Webhooks.
const PREFIX: &str = "whsec_";
/// Maximum size of the findings in one request, in bytes. Express accepts 100 KiB by default.
const LONGEST: usize = 100_000;
/// Maximum number of owners that are listed; `otherOwners` counts the rest.
const OWNERS: usize = 100;
const LONGEST_OWNER: usize = 256;
const LONGEST_TEXT: usize = 4_096;

static DESCRIPTION: Description = Description {
    name: "webhook",
    about: "JSON to any address, signed by Standard Webhooks 1.0",
    params: &[
        Param::required("url", Form::Text, "URL to post to; `http` only for a loopback host").harmless(),
        CA_FILE.harmless(),
    ],
    access: &[Param::optional(
        "secret",
        Form::Text,
        "signing key in base64, with or without `whsec_`; omit it to send unsigned messages",
    )],
    is_open: false,
};

pub struct Webhook;

struct Settings<'a> {
    url: &'a str,
    ca_file: Option<PathBuf>,
}

impl<'a> Settings<'a> {
    fn parse(given: &'a Given) -> Result<Self, ParamError> {
        let params = Params::read(given, &DESCRIPTION)?;
        let url = params.required("url")?;
        check_url(url).map_err(|reason| ParamError::invalid("url", reason))?;
        Ok(Self { url, ca_file: params.text("ca_file")?.map(PathBuf::from) })
    }
}

#[async_trait]
impl NotifierKind for Webhook {
    fn description(&self) -> &'static Description {
        &DESCRIPTION
    }

    fn check(&self, params: &Given) -> Result<(), ParamError> {
        Settings::parse(params).map(drop)
    }

    fn check_access(&self, access: &Material) -> Result<(), AccessError> {
        key(access).map(drop)
    }

    fn takes(&self, message: &Message) -> usize {
        let mut bytes = 0;
        let fits = |note: &&Note| {
            bytes += condition(note).to_string().len() + 1;
            bytes <= LONGEST
        };
        message.notes.iter().take_while(fits).count().max(1)
    }

    async fn send(&self, params: &Given, access: &Material, message: &Message) -> Result<String, Fault> {
        let settings = Settings::parse(params).map_err(|error| Fault::permanent(error.to_string()))?;
        let (body, at) = (body(message), message.at.0 / 1_000);
        let mut headers = vec![("webhook-id", message.id.clone()), ("webhook-timestamp", at.to_string())];
        if let Some(key) = key(access).map_err(Fault::permanent)? {
            headers.push(("webhook-signature", signature(&key, &message.id, at, &body.to_string())));
        }
        post(&Http::new(settings.ca_file.as_deref(), REQUEST_TIMEOUT)?, settings.url, &body, &headers).await
    }
}

fn condition(note: &Note) -> Value {
    let owners: Vec<String> = note.owners.iter().take(OWNERS).map(|it| cut(it, LONGEST_OWNER)).collect();
    json!({
        "event": note.event,
        "severity": note.severity,
        "cause": cut(&note.cause, LONGEST_TEXT),
        "object": cut(&note.object, LONGEST_TEXT),
        "since": note.since.to_string(),
        "text": cut(&note.text, LONGEST_TEXT),
        "owners": owners,
        "otherOwners": note.owners.len() - owners.len(),
        "next": cut(&note.next, LONGEST_TEXT),
    })
}

pub(super) fn body(message: &Message) -> Value {
    let conditions: Vec<Value> = message.notes.iter().map(condition).collect();
    json!({
        "type": "notification",
        "timestamp": message.at.to_string(),
        "data": { "notification": message.name.as_str(), "conditions": conditions },
    })
}

/// Decodes the signing key. Returns `None` if no secret was given.
fn key(access: &Material) -> Result<Option<Zeroizing<Vec<u8>>>, AccessError> {
    let secret = access.get("secret").trim();
    if secret.is_empty() {
        return Ok(None);
    }
    match BASE64.decode(secret.strip_prefix(PREFIX).unwrap_or(secret)) {
        Ok(key) if !key.is_empty() => Ok(Some(Zeroizing::new(key))),
        Ok(_) | Err(_) => Err(AccessError::Malformed {
            name: "secret",
            problem: "is not in base64: generate one with `openssl rand -base64 32`",
        }),
    }
}

fn signature(key: &[u8], id: &str, at: u64, body: &str) -> String {
    let signed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), format!("{id}.{at}.{body}").as_bytes());
    format!("v1,{}", BASE64.encode(signed.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_has_its_severity_and_cause() {
        let body = body(&Message::test(&"ops".parse().unwrap(), "c".into(), model::time::Time(0)));
        assert_eq!(body["data"]["conditions"][0]["severity"], "notice");
        assert_eq!(body["data"]["conditions"][0]["cause"], "test");
    }

    /// The example of the standard's own libraries.
    #[test]
    fn messages_are_signed_as_the_standard_says() {
        let access = Material::new([("secret".to_owned(), "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".into())]);
        let key = key(&access).unwrap().unwrap();
        let signed =
            signature(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, r#"{"test": 2432232314}"#);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn an_invalid_secret_is_rejected_with_advice() {
        let access = |text: &str| Material::new([("secret".to_owned(), text.into())]);
        assert!(
            key(&access("hunter2!")).unwrap_err().to_string().contains("openssl")
                && key(&access("")) == Ok(None)
        );
    }
}
