//! RSA signatures, for receivers that support nothing else. Unlike the Ed25519 key, an RSA key cannot be derived from
//! the root key, so it is stored sealed in the state.

use std::sync::{Arc, PoisonError};

use aws_lc_rs::{
    encoding::{AsDer as _, Pkcs8V1Der},
    hkdf,
    rand::SystemRandom,
    rsa::{KeyPair, KeySize},
    signature::{KeyPair as _, RSA_PKCS1_SHA256},
};
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use model::{
    State,
    sealed::{Ciphertext, SecretLocation, associated},
};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::{KeyError, Keyring, signing::compact_jws};

pub(super) struct OpenedKey {
    /// The digest of the ciphertext that this key was decrypted from.
    sealed_digest: [u8; 32],
    pair: KeyPair,
    /// The key material from which webhook keys are derived.
    pub(super) webhook_prk: hkdf::Prk,
}

impl Keyring {
    /// Generates the next signing key (2048 bits), and returns its id and the sealed key.
    pub(crate) async fn new_signing_key(&self, state: &State) -> Result<(u32, Ciphertext), KeyError> {
        let pair = tokio::task::spawn_blocking(|| KeyPair::generate(KeySize::Rsa2048)).await;
        let pair = pair.map_err(|_| KeyError::NoSigningKey)?.expect("the system's random generator works");
        let der: Pkcs8V1Der<'_> = pair.as_der().expect("a new key can be serialized");
        let text = SecretString::from(STANDARD.encode(der.as_ref()));
        let id = state.next_signing_key();
        Ok((id, self.seal(state, &text, &associated::signing_key(id))?))
    }

    /// Signs `claims` as a compact JWS with RS256 (RFC 7518). The output is deterministic.
    pub(crate) fn sign_rsa(
        &self,
        state: &State,
        media_type: &str,
        claims: &impl Serialize,
    ) -> Result<String, KeyError> {
        let opened = self.signing_key(state, state.active_signing_key().ok_or(KeyError::NoSigningKey)?)?;
        let key = &opened.pair;
        let header = json!({ "alg": "RS256", "typ": media_type, "kid": key_thumbprint(key) });
        Ok(compact_jws(&header, claims, |signed| {
            let mut signature = vec![0; key.public_modulus_len()];
            key.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), signed, &mut signature)
                .expect("the key is long enough for the digest");
            signature
        }))
    }

    /// The public key as a JWK.
    pub(super) fn rsa_public_jwk(&self, state: &State, number: u32) -> Option<Value> {
        let key = match self.signing_key(state, number) {
            Ok(key) => key,
            Err(error) => {
                tracing::warn!(%error, "failed to load the public key for shared signals");
                return None;
            }
        };
        let [n, e] = public_components(&key.pair);
        Some(
            json!({ "kty": "RSA", "use": "sig", "alg": "RS256", "kid": key_thumbprint(&key.pair), "n": n, "e": e }),
        )
    }

    pub(super) fn signing_key(&self, state: &State, number: u32) -> Result<Arc<OpenedKey>, KeyError> {
        let sealed = &state.signing_keys().get(&number).ok_or(KeyError::NoSigningKey)?.sealed;
        let digest = sealed.digest();
        let mut cache = self.signing_keys.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(opened) = cache.get(&number).filter(|opened| opened.sealed_digest == digest) {
            return Ok(Arc::clone(opened));
        }
        let text = self.open(state, sealed, &SecretLocation::SigningKey(number).associated_data())?;
        let der = STANDARD.decode(text.expose_secret()).map(Zeroizing::new);
        let der = der.map_err(|_| KeyError::DamagedSigningKey)?;
        let pair = KeyPair::from_pkcs8(&der).map_err(|_| KeyError::DamagedSigningKey)?;
        let webhook_prk = hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&der);
        let opened = Arc::new(OpenedKey { sealed_digest: digest, pair, webhook_prk });
        cache.retain(|number, _| state.signing_keys().get(number).is_some());
        cache.insert(number, Arc::clone(&opened));
        Ok(opened)
    }
}

impl std::fmt::Debug for OpenedKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OpenedKey([REDACTED])")
    }
}

/// Modulus and exponent.
fn public_components(key: &KeyPair) -> [String; 2] {
    let key = key.public_key();
    [key.modulus(), key.exponent()]
        .map(|number| URL_SAFE_NO_PAD.encode(number.big_endian_without_leading_zero()))
}

/// The thumbprint of the public key (RFC 7638).
fn key_thumbprint(key: &KeyPair) -> String {
    let [n, e] = public_components(key);
    URL_SAFE_NO_PAD.encode(Sha256::digest(format!(r#"{{"e":"{e}","kty":"RSA","n":"{n}"}}"#)))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents};

    use super::*;
    use crate::{consensus::Consensus as _, testing::TestNode};

    #[tokio::test]
    async fn the_key_outlives_its_data_key_and_every_node_signs_identically() {
        let TestNode { cluster, context, .. } = TestNode::start();
        let keys = &context.keys;
        let claims = json!({ "jti": "event-7" });
        assert!(matches!(keys.sign_rsa(&cluster.local(), "t", &claims), Err(KeyError::NoSigningKey)));
        let (first, sealed) = keys.new_signing_key(&cluster.local()).await.unwrap();
        cluster.apply("test", model::command::AddSigningKey { sealed }.into()).unwrap();
        let signed = keys.sign_rsa(&cluster.local(), "secevent+jwt", &claims).unwrap();
        cluster.apply("test", keys.new_data_key(&cluster.local(), "test".into()).unwrap().into()).unwrap();

        let state = cluster.local();
        let (place, sealed) =
            (SecretLocation::SigningKey(first), &state.signing_keys().get(&first).unwrap().sealed);
        let value = model::command::ResealedValue {
            old_digest: sealed.digest(),
            sealed: keys.reseal(&state, &place, sealed).unwrap(),
            location: place,
        };
        cluster.apply("test", model::command::ResealValues { from: 1, values: vec![value] }.into()).unwrap();
        let state = cluster.local();
        assert_eq!(keys.sign_rsa(&state, "secevent+jwt", &claims).unwrap(), signed);

        let published = keys.verification_keys(&state);
        let key = &published["keys"][1];
        let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part).unwrap();
        let number = |name: &str| decoded(key[name].as_str().unwrap());
        let (message, signature) = signed.rsplit_once('.').unwrap();
        let header: Value = serde_json::from_slice(&decoded(message.split_once('.').unwrap().0)).unwrap();
        assert_eq!((&header["kid"], &header["alg"]), (&key["kid"], &"RS256".into()));
        RsaPublicKeyComponents { n: number("n"), e: number("e") }
            .verify(&RSA_PKCS1_2048_8192_SHA256, message.as_bytes(), &decoded(signature))
            .unwrap();
    }
}
