//! A mock OIDC issuer that signs tokens for workloads and users.

use crate::Receiver;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use rcgen::{KeyPair, PKCS_ED25519};
use serde_json::{Value, json};

/// The default audience and subject of the issuer's tokens.
pub const AUDIENCE: &str = "revolve";
pub const SUBJECT: &str = "repo:shop/reports:ref:refs/heads/main";
/// Node configuration that allows requests to the issuer on the loopback interface.
pub const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";

/// Signs workload tokens, as CI systems and Kubernetes do.
pub struct Issuer {
    keys: KeyPair,
    server: Receiver,
    /// The JSON body of the server's responses.
    response: Value,
}

impl Issuer {
    pub async fn start() -> Self {
        let keys = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let server = Receiver::start("").await;
        let x = BASE64_URL_SAFE_NO_PAD.encode(keys.public_key_raw());
        let key = json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "kid": "one", "x": x });
        // The server returns the same body for every path.
        let response = json!({ "jwks_uri": server.url(), "keys": [key] });
        server.respond_with(200, &response.to_string());
        Self { keys, server, response }
    }

    /// Enables user sign-in. From now on, every request immediately receives an ID token with these claims.
    pub fn enable_sign_in(&self, claims: &[(&str, Value)]) {
        let url = self.server.url();
        let sign_in_fields = json!({
            "device_authorization_endpoint": url, "authorization_endpoint": url, "token_endpoint": url, "device_code": "d", "user_code": "WDJB-MJHT",
            "verification_uri": url, "interval": 1, "id_token": self.token(claims),
        });
        let mut response = self.response.clone();
        for (name, value) in sign_in_fields.as_object().into_iter().flatten() {
            response[name] = value.clone();
        }
        self.server.respond_with(200, &response.to_string());
    }

    /// The value of the `iss` claim.
    pub fn name(&self) -> String {
        self.server.url().replace("/hook", "")
    }

    /// The `authentication` of an identity that accepts this issuer's default tokens, with the keys inline.
    pub fn authentication(&self) -> api::v1::Authentication {
        api::v1::Authentication {
            issuer: self.name(),
            audience: AUDIENCE.into(),
            claims: [("sub".into(), SUBJECT.into())].into(),
            keys: self.response.to_string(),
            ..Default::default()
        }
    }

    /// Signs a workload token, with `changes` overriding the default claims.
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
