//! The Ed25519 keys that sign webhooks. They are derived from the signing key, and so are rotated with it. Each
//! consumer has its own key, so that one partner cannot replay its messages to another as if they came from the
//! cluster.

use aws_lc_rs::{
    hkdf,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use model::{State, name::ConsumerName};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::{KeyError, Keyring, signing::public_jwk};

/// The key derivation label, followed by the consumer's name.
const PURPOSE: &[u8] = b"revolve/webhook/";

impl Keyring {
    /// Returns one key for each published signing key, oldest first. Messages are signed with all of them.
    pub(crate) fn webhook_keys(
        &self,
        state: &State,
        consumer: &ConsumerName,
    ) -> Result<Vec<Ed25519KeyPair>, KeyError> {
        let derive = |number: u32| -> Result<Ed25519KeyPair, KeyError> {
            let (key, mut seed) = (self.signing_key(state, number)?, Zeroizing::new([0; 32]));
            let info = [PURPOSE, consumer.as_str().as_bytes()];
            let derived = key.webhook_prk.expand(&info, hkdf::HKDF_SHA256);
            derived.and_then(|okm| okm.fill(&mut *seed)).expect("HKDF-SHA256 yields 32 bytes");
            Ok(Ed25519KeyPair::from_seed_unchecked(&*seed).expect("a seed has 32 bytes"))
        };
        state.published_signing_keys().map(derive).collect()
    }

    /// Returns the public keys as a JWK set. The member `whpk` holds each key in the Standard Webhooks format.
    pub fn webhook_verification_keys(
        &self,
        state: &State,
        consumer: &ConsumerName,
    ) -> Result<Value, KeyError> {
        let to_jwk = |key: &Ed25519KeyPair| {
            let mut value = public_jwk(key);
            value["whpk"] = format!("whpk_{}", STANDARD.encode(key.public_key())).into();
            value
        };
        Ok(json!({ "keys": self.webhook_keys(state, consumer)?.iter().map(to_jwk).collect::<Vec<_>>() }))
    }
}
