//! Fuzzing entry points for keys, sealed secrets and parameters. Each takes arbitrary bytes and must return. The tests below
//! run them briefly, the targets in `fuzz/` for hours. `tokio-postgres` and the AWS SDK parse server responses and have
//! their own fuzzers.

use std::collections::BTreeMap;

use model::{
    resource::{
        store::Store,
        target::{SecretPolicy, Target},
    },
    sealed::Ciphertext,
};
use provider_sdk::{store, target};
use secrecy::SecretString;

use crate::{DataKey, RootKey};

/// 32 bytes, as text.
const ROOT: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// A blob that should be a wrapped data key or a sealed secret.
///
/// # Panics
///
/// If the blob decrypts, which is impossible without the key.
pub fn sealed(blob: &[u8]) {
    let root = RootKey::from_text(ROOT).expect("32 bytes in hexadecimal");
    for id in [0, 1] {
        assert!(DataKey::unwrap(id, blob, &root).is_err(), "an arbitrary blob must not unwrap");
    }
    if let Ok(sealed) = Ciphertext::try_from(blob.to_vec()) {
        let opened = DataKey::generate(1).open(&sealed, b"place");
        assert!(opened.is_err(), "an arbitrary blob must not decrypt");
        let _ = DataKey::required_key_id(&sealed);
    }
}

/// Parses the text as a root key file and as a store's access secret.
pub fn keys(text: &str) {
    let _ = crate::root_key::StoredRootKey::from_text(text, std::path::Path::new("."));
    let access = SecretString::from(text.to_owned());
    for kind in store::store_kinds() {
        let _ = kind.check_access(&access);
    }
}

/// The text of an envelope, of a share, or of a holder's public key.
pub fn envelope(text: &str) {
    use crate::envelope::{ParsedEnvelope, PublicKey, Share};
    let _ = PublicKey::parse(text);
    if let (Ok(envelope), Ok(share)) = (ParsedEnvelope::read(text), Share::read(text)) {
        let _ = envelope.recover_password(&[share]);
    }
}

/// Parses target and store parameters, one `name=value` per line.
pub fn params(text: &str) {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let params: BTreeMap<String, String> =
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    for kind in target::target_kinds() {
        let name = "db".parse().expect("a valid name");
        let provider = kind.description().name.to_owned();
        let (params, secrets) = (params.clone(), SecretPolicy::default());
        let _ = kind.check(&Target {
            name,
            provider,
            params,
            admin: None,
            secrets,
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
        });
    }
    for kind in store::store_kinds() {
        let name = "files".parse().expect("a valid name");
        let store =
            Store { name, kind: kind.description().name.to_owned(), params: params.clone(), access: None };
        let _ = kind.check(&store);
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives, survives_text};

    use super::*;

    #[test]
    fn arbitrary_blobs_do_not_decrypt() {
        // Seeds use other keys, so that no mutation can make them valid.
        let wrapped = |id| DataKey::generate(id).wrap(&RootKey::generate());
        let secret = DataKey::generate(1).seal(&SecretString::from("a secret".to_owned()), b"place").unwrap();
        survives(INPUTS / 4, vec![wrapped(0), wrapped(1), secret.as_bytes().to_vec()], sealed);
    }

    #[test]
    fn arbitrary_keys_are_parsed_or_rejected() {
        let access = r#"{"access_key_id": "AKIA", "secret_access_key": "s", "session_token": "é"}"#;
        survives_text(INPUTS, &[ROOT, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=", access], keys);
    }

    #[test]
    fn arbitrary_parameters_are_parsed_or_rejected() {
        let seeds = [
            "host=db.example\nport=5432\ndatabase=app\nusername=revolve\ntls=verify-full\nca=-----BEGIN",
            "port=1\nusername=admin\nroles=reader,writer",
            "region=eu-west-1\nendpoint=http://localhost:5000/\nkms_key=alias/é",
            "host=::1\nport=99999\ntls=off",
            "url=https://a\nrequests={install: {method: PUT, path: '/{account}?a={password}', body: ['{{}}']}, \
             probe: {path: /, basic: 'é{x}:{password}'}, retire: {method: PUT, path: '/{account}'}}",
        ];
        survives_text(INPUTS, &seeds, params);
    }
}
