//! Someone who signs tokens, for workloads and for people.

use crate::Receiver;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};

/// For whom its tokens are unless told otherwise, and whose they are.
pub const AUDIENCE: &str = "revolve";
pub const SUBJECT: &str = "repo:shop/reports:ref:refs/heads/main";
/// Lets the nodes ask it.
pub const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";

/// Who signs tokens of workloads, as pipelines and Kubernetes do.
pub struct Issuer {
    keys: KeyPair,
    server: Receiver,
    /// What it answers.
    said: Value,
}

impl Issuer {
    pub async fn start() -> Self {
        let keys = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let server = Receiver::start("").await;
        let x = BASE64_URL_SAFE_NO_PAD.encode(keys.public_key_raw());
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "one", "x": x });
        // It says the same at every path.
        let said = json!({ "jwks_uri": server.url(), "keys": [key] });
        server.answer_with(200, &said.to_string());
        Self { keys, server, said }
    }

    /// Lets a person sign in from now on, whose ID token has these claims: whoever asks gets it at once.
    pub fn signs_in(&self, claims: &[(&str, Value)]) {
        let url = self.server.url();
        let more = json!({
            "device_authorization_endpoint": url, "authorization_endpoint": url, "token_endpoint": url, "device_code": "d", "user_code": "WDJB-MJHT",
            "verification_uri": url, "interval": 1, "id_token": self.token(claims),
        });
        let mut said = self.said.clone();
        for (name, value) in more.as_object().into_iter().flatten() {
            said[name] = value.clone();
        }
        self.server.answer_with(200, &said.to_string());
    }

    /// As the claim `iss` has it.
    pub fn name(&self) -> String {
        self.server.url().replace("/hook", "")
    }

    /// The token of the workload, with other claims.
    pub fn token(&self, changes: &[(&str, Value)]) -> String {
        let mut claims = json!({
            "iss": self.name(),
            "aud": AUDIENCE,
            "sub": SUBJECT,
            "exp": get_current_timestamp() + 600,
        });
        for (name, value) in changes {
            claims[*name] = value.clone();
        }
        self.sign(&claims)
    }

    fn sign(&self, claims: &Value) -> String {
        let header = Header { kid: Some("one".into()), ..Header::new(Algorithm::EdDSA) };
        encode(&header, claims, &EncodingKey::from_ed_der(&self.keys.serialize_der())).unwrap()
    }
}
