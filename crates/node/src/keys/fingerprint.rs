//! Computes the keyed fingerprints of values.

use std::sync::Arc;

use aws_lc_rs::hmac;
use model::{
    State,
    command::AddFingerprintKey,
    features::leaks::fingerprint::FingerprintedValue,
    sealed::{Ciphertext, Fingerprint, SecretLocation, associated},
};
use provider_sdk::Material;
use secrecy::{ExposeSecret as _, SecretString};
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use workers::{DataKey, Seal, seal::SealError};
use zeroize::Zeroizing;

use super::{KeyError, Keyring, lookup::key_digests};

/// Endings of the names of fields that identify a login or its server. Finding one of them is not a leak.
const PUBLIC_FIELD_SUFFIXES: [&str; 20] = [
    "id",
    "user",
    "name",
    "login",
    "account",
    "email",
    "arn",
    "host",
    "port",
    "endpoint",
    "region",
    "database",
    "type",
    "cert",
    "certificate",
    "publickey",
    "knownhosts",
    "cabundle",
    "alg",
    "jwk",
];

/// Seals under the active data key, and attaches fingerprints to the values of versions and grants.
#[derive(Debug)]
pub(crate) struct SealingKey {
    data_key: Arc<DataKey>,
    fingerprint_key: Option<hmac::Key>,
}

impl Seal for SealingKey {
    fn seal(&self, plaintext: &SecretString, associated: &[u8]) -> Result<Ciphertext, SealError> {
        let sealed = self.data_key.seal(plaintext, associated)?;
        Ok(match &self.fingerprint_key {
            Some(key) if associated::is_version_or_grant(associated) => {
                sealed.with_fingerprints(&fingerprints_of(key, plaintext))
            }
            Some(_) | None => sealed,
        })
    }
}

impl Keyring {
    /// Returns `None` if the cluster has no fingerprint key yet.
    pub(crate) fn fingerprint_of_digest(
        &self,
        state: &State,
        digest: &[u8; 32],
    ) -> Result<Option<Fingerprint>, KeyError> {
        Ok(self.fingerprint_key(state)?.map(|key| keyed_fingerprint(&key, digest)))
    }

    /// Seals an adopted value. A private key may have been converted, so its original form gets a fingerprint too.
    pub(crate) fn seal_imported(
        &self,
        state: &State,
        value: &SecretString,
        original: &SecretString,
        associated: &[u8],
    ) -> Result<Ciphertext, KeyError> {
        let sealed = self.data_key(state)?.seal(value, associated)?;
        let Some(key) = self.fingerprint_key(state)? else { return Ok(sealed) };
        let mut fingerprints = fingerprints_of(&key, value);
        let block = private_key_block(original.expose_secret());
        fingerprints.extend(block.map(|block| keyed_fingerprint(&key, &Sha256::digest(&*block).into())));
        Ok(sealed.with_fingerprints(&fingerprints))
    }

    pub fn new_fingerprint_key(&self, state: &State) -> Result<AddFingerprintKey, KeyError> {
        let mut bytes = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(bytes.as_mut_slice()).expect("the system's random generator works");
        let text = SecretString::from(hex::encode(bytes.as_slice()));
        let sealed = self.seal(state, &text, &SecretLocation::FingerprintKey.associated_data())?;
        Ok(AddFingerprintKey { sealed })
    }

    /// Computes the fingerprints of a stored value. Returns `None` if the cluster has no fingerprint key yet.
    pub fn fingerprint_stored(
        &self,
        state: &State,
        location: &SecretLocation,
        sealed: &Ciphertext,
    ) -> Result<Option<FingerprintedValue>, KeyError> {
        let plaintext = self.open(state, sealed, &location.associated_data())?;
        Ok(self.fingerprint_key(state)?.map(|key| FingerprintedValue {
            location: location.clone(),
            sealed_digest: sealed.digest(),
            fingerprints: fingerprints_of(&key, &plaintext),
        }))
    }

    pub(crate) fn active_sealing_key(&self, state: &State) -> Result<SealingKey, KeyError> {
        Ok(SealingKey { data_key: self.data_key(state)?, fingerprint_key: self.fingerprint_key(state)? })
    }

    pub(crate) fn fingerprint_key(&self, state: &State) -> Result<Option<hmac::Key>, KeyError> {
        let Some(sealed) = state.fingerprint_key() else { return Ok(None) };
        let text = self.open(state, sealed, &SecretLocation::FingerprintKey.associated_data())?;
        Ok(Some(hmac::Key::new(hmac::HMAC_SHA256, text.expose_secret().as_bytes())))
    }
}

pub(super) fn keyed_fingerprint(key: &hmac::Key, digest: &[u8; 32]) -> Fingerprint {
    Fingerprint::from_hash(hmac::sign(key, digest).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The first private key in PEM text, without indentation and with Unix line endings.
fn private_key_block(text: &str) -> Option<Zeroizing<String>> {
    let lines: Vec<_> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let mut markers = (0..lines.len()).filter(|index| lines[*index].ends_with("PRIVATE KEY-----"));
    Some(Zeroizing::new(lines[markers.next()?..=markers.next()?].join("\n")))
}

fn fingerprints_of(key: &hmac::Key, plaintext: &SecretString) -> Vec<Fingerprint> {
    let texts = secret_texts(&Material::from_text(plaintext.clone()));
    let digests = texts.iter().map(|text| leak::digest(text.expose_secret()));
    // These identify a private key in every format, so that a revoked one cannot be converted and adopted again.
    let keys = texts.iter().flat_map(|text| key_digests(text.expose_secret()));
    let mut fingerprints: Vec<_> =
        digests.chain(keys).map(|digest| keyed_fingerprint(key, &digest)).collect();
    fingerprints.dedup();
    fingerprints
}

/// Each secret field, without and with the white space around it.
pub(super) fn secret_texts(material: &Material) -> Vec<SecretString> {
    /// Scanners report the private key of a service account's key file, and not the whole file.
    #[derive(Deserialize)]
    struct KeyFile {
        private_key: SecretString,
    }

    // If every name looks public, all fields count, because one of them must be the secret.
    let uses_all_fields = material.iter().all(|(name, _)| is_public_field(name));
    let mut found = Vec::new();
    for (_, secret) in material.iter().filter(|(name, _)| uses_all_fields || !is_public_field(name)) {
        let file = serde_json::from_str::<KeyFile>(secret.expose_secret()).ok();
        let secrets = [secret].into_iter().chain(file.as_ref().map(|file| &file.private_key));
        let texts = secrets.flat_map(|secret| [secret.expose_secret().trim(), secret.expose_secret()]);
        found.extend(texts.filter(|text| !text.trim().is_empty()).map(SecretString::from));
    }
    found
}

/// The `secret_id` of a Vault AppRole is a secret in spite of its ending.
pub(super) fn is_public_field(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-'], "");
    name != "secretid" && PUBLIC_FIELD_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::Consensus as _,
        testing::{TestNode, adopt_credential, declare_credentials},
    };

    /// Stores a value with these fields, and returns the candidates that match it.
    fn matching<'a>(fields: &[(&str, &str)], candidates: &[&'a str]) -> Vec<&'a str> {
        let node = TestNode::start_upgraded();
        let keys = &node.context.keys;
        let material = Material::new(fields.iter().map(|&(name, text)| (name.to_owned(), text.into())));
        declare_credentials(&node.cluster, keys, []);
        adopt_credential(&node.cluster, keys, "app", &material.to_text());
        assert!(node.cluster.local().has_all_fingerprints());
        let digests: Vec<_> = candidates.iter().map(|text| Sha256::digest(text).into()).collect();
        let found = keys.find_by_digest(&node.cluster.local(), &digests).unwrap();
        found.into_iter().map(|(index, _)| candidates[index]).collect()
    }

    #[tokio::test]
    async fn each_secret_field_matches_but_no_id_or_user_name() {
        let fields =
            [("accessKeyId", "a"), ("user_name", "b"), ("secret_id", "c"), ("token", "d"), ("pin", "")];
        assert_eq!(matching(&fields, &["app", "a", "b", "c", "d", ""]), ["c", "d"]);
        assert_eq!(matching(&[("session_id", "a")], &["a"]), ["a"]);
    }

    #[tokio::test]
    async fn a_key_file_matches_by_its_private_key() {
        let file = r#"{"client_email":"a@example.com","private_key":"PEM\n"}"#;
        let found = matching(&[("password", file)], &[file, "PEM", "PEM\n", "a@example.com"]);
        assert_eq!(found, [file, "PEM", "PEM\n"]);
    }

    /// An adoption is refused if its value shares a fingerprint with a revoked one.
    #[tokio::test]
    async fn a_private_key_shares_a_fingerprint_with_its_other_formats_and_with_no_other_key() {
        use aws_lc_rs::{
            encoding::{AsDer as _, Pkcs8V1Der},
            rsa,
        };
        use base64::{Engine as _, prelude::BASE64_STANDARD};

        let node = TestNode::start_upgraded();
        let fingerprints = |label: &str, der: &[u8]| {
            let lines = Vec::from_iter(der.chunks(48).map(|line| BASE64_STANDARD.encode(line)));
            let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"));
            let location = associated::grant(model::name::GrantId(1));
            let sealed = node.context.keys.seal(&node.cluster.local(), &pem.into(), &location).unwrap();
            Vec::from_iter(sealed.fingerprints())
        };
        let [key, other] = [(); 2].map(|()| {
            let der: Pkcs8V1Der<'static> =
                rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap().as_der().unwrap();
            der.as_ref().to_vec()
        });
        // PKCS #8 puts a header of 26 bytes before the key in PKCS #1.
        let converted = fingerprints("RSA PRIVATE KEY", &key[26..]);
        let is_shared = |der: &[u8]| fingerprints("PRIVATE KEY", der).iter().any(|it| converted.contains(it));
        assert!(is_shared(&key));
        assert!(!is_shared(&other));
    }

    #[tokio::test]
    async fn fingerprints_differ_between_clusters_and_are_not_attached_without_a_key() {
        let attached = |node: TestNode| {
            let location = associated::grant(model::name::GrantId(1));
            let sealed = node.context.keys.seal(&node.cluster.local(), &"x".into(), &location).unwrap();
            Vec::from(sealed.clone()).strip_suffix(sealed.as_bytes()).unwrap().to_vec()
        };
        assert!(attached(TestNode::start()).is_empty());
        assert_ne!(attached(TestNode::start_upgraded()), attached(TestNode::start_upgraded()));
    }
}
