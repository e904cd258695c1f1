//! Publicly verifiable signatures. The key is derived from the root key, so every node has it and it is never stored.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use model::State;
use serde::Serialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use workers::RootKey;

use super::{KeyError, Keyring};

/// The key derivation label.
const PURPOSE: &str = "signatures";

impl Keyring {
    /// Signs `claims` as a compact JWS (RFC 7515) with Ed25519 (RFC 8037), under the active root key.
    pub fn sign(&self, state: &State, media_type: &str, claims: &impl Serialize) -> Result<String, KeyError> {
        let roots = self.root_keys(state);
        let key = derive_key_pair(roots.first().ok_or(KeyError::NoDataKey)?);
        let header = json!({ "alg": "EdDSA", "typ": media_type, "kid": key_thumbprint(&key) });
        Ok(compact_jws(&header, claims, |signed| key.sign(signed).as_ref().to_vec()))
    }

    /// Returns the signer for ledger entries, under the active root key.
    pub fn ledger_signer(&self, state: &State) -> Result<LedgerSigner, KeyError> {
        Ok(LedgerSigner(derive_key_pair(self.root_keys(state).first().ok_or(KeyError::NoDataKey)?)))
    }

    /// Returns the public keys as a JWK set (RFC 7517): one for each root key, including one that is being replaced,
    /// and the published RSA keys.
    pub fn verification_keys(&self, state: &State) -> Value {
        let keys = self.root_keys(state).into_iter().map(|root| public_jwk(&derive_key_pair(&root)));
        let rsa = state.published_signing_keys().filter_map(|number| self.rsa_public_jwk(state, number));
        json!({ "keys": keys.chain(rsa).collect::<Vec<_>>() })
    }
}

pub struct LedgerSigner(Ed25519KeyPair);

impl LedgerSigner {
    pub fn sign(&self, hash: &[u8; 32]) -> Vec<u8> {
        self.0.sign(&crate::ledger_file::signing_input(hash)).as_ref().to_vec()
    }

    pub fn public_key(&self) -> String {
        encode_public_key(&self.0)
    }
}

/// A compact JWS (RFC 7515).
pub(super) fn compact_jws(
    header: &Value,
    claims: &impl Serialize,
    sign: impl FnOnce(&[u8]) -> Vec<u8>,
) -> String {
    let claims = serde_json::to_vec(claims).expect("plain data can be written as JSON");
    let [header, claims] = [header.to_string().into_bytes(), claims].map(|part| URL_SAFE_NO_PAD.encode(part));
    let signed = format!("{header}.{claims}");
    let signature = URL_SAFE_NO_PAD.encode(sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

pub(super) fn public_jwk(key: &Ed25519KeyPair) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "use": "sig", "alg": "EdDSA", "kid": key_thumbprint(key), "x": encode_public_key(key) })
}

fn derive_key_pair(root: &RootKey) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&*root.derive(PURPOSE)).expect("a seed has 32 bytes")
}

fn encode_public_key(key: &Ed25519KeyPair) -> String {
    URL_SAFE_NO_PAD.encode(key.public_key())
}

/// The thumbprint of the public key (RFC 7638).
fn key_thumbprint(key: &Ed25519KeyPair) -> String {
    let members = format!(r#"{{"crv":"Ed25519","kty":"OKP","x":"{}"}}"#, encode_public_key(key));
    URL_SAFE_NO_PAD.encode(Sha256::digest(members))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};

    use super::*;

    #[test]
    fn a_signature_verifies_with_the_published_key_of_its_id() {
        let keys = Keyring::new(vec![RootKey::generate(), RootKey::generate()]);
        let state = State::default();
        let signed = keys.sign(&state, "test+jwt", &json!({ "revision": 7 })).unwrap();
        let [header, claims, signature] = signed.split('.').collect::<Vec<_>>().try_into().unwrap();
        let decoded = |part: &str| URL_SAFE_NO_PAD.decode(part).unwrap();
        let header: Value = serde_json::from_slice(&decoded(header)).unwrap();
        assert_eq!(decoded(claims), br#"{"revision":7}"#);
        let published = keys.verification_keys(&state);
        let published = published["keys"].as_array().unwrap();
        assert_eq!(published.len(), 2);
        let key = published.iter().find(|key| key["kid"] == header["kid"]).unwrap();
        let key = UnparsedPublicKey::new(&ED25519, decoded(key["x"].as_str().unwrap()));
        let message = signed.rsplit_once('.').unwrap().0;
        key.verify(message.as_bytes(), &decoded(signature)).unwrap();
        assert!(key.verify(b"another", &decoded(signature)).is_err());
    }

    #[test]
    fn the_signing_key_is_derived_deterministically_from_the_root_key() {
        let root =
            RootKey::from_text("000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f").unwrap();
        assert_eq!(key_thumbprint(&derive_key_pair(&root)), "ZIzCv9M5A902iCdJLjHqGce6ISyjfR7a8ASnonWBd0w");
    }
}
