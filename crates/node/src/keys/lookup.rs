//! Finds what a reported value belongs to. Versions and grants have fingerprints. Admin secrets are decrypted for each
//! lookup. So are private keys, because those that an earlier release stored have a fingerprint only of their text.

use std::collections::{BTreeMap, BTreeSet};

use leak::ValueShape;
use model::{
    State,
    features::leaks::{
        fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
        incident::AdminSecret,
    },
    sealed::{Ciphertext, SecretLocation},
};
use provider_sdk::{Material, findable::is_findable_value};
use secrecy::{ExposeSecret as _, SecretString};

use super::{
    KeyError, Keyring,
    fingerprint::{is_public_field, keyed_fingerprint, secret_texts},
};

/// The size of the smallest private key in base64.
const MIN_PRIVATE_KEY_BYTES: usize = 64;

/// One stored value or root key, with its secret texts. They are `None` if it cannot be decrypted, which is no error
/// because it must not prevent the revocation of other values.
type OpenedSecret = (FingerprintMatch, Option<Vec<SecretString>>);

impl Keyring {
    /// Returns each match with the index of its digest. The result is complete if [`State::has_all_fingerprints`].
    pub fn find_by_digest(
        &self,
        state: &State,
        digests: &[[u8; 32]],
    ) -> Result<Vec<(usize, FingerprintMatch)>, KeyError> {
        let key = match self.fingerprint_key(state)? {
            Some(key) if !digests.is_empty() => key,
            _ => return Ok(Vec::new()),
        };
        let gate_passwords = state.gate_password_matches();
        let opened = self.opened_digests(state, digests.iter().any(leak::is_private_key_digest));
        let matches = digests.iter().enumerate().flat_map(|(index, digest)| {
            let fingerprint = keyed_fingerprint(&key, digest);
            let mut found: Vec<_> = state.find_by_fingerprint(fingerprint).collect();
            for decrypted in opened.get(digest).into_iter().flatten() {
                if found.iter().all(|known| known.subject != decrypted.subject) {
                    found.push(decrypted.clone());
                }
            }
            // A version's status already covers the gates that accept its value and the admin login that it rotates, so
            // those are not separate matches.
            if found.iter().any(|found| matches!(found.subject, LeakSubject::Version(..))) {
                found.retain(|found| {
                    !found.admin_secret().is_some_and(|admin| state.is_rotated_access(admin))
                });
            } else {
                found.extend(gate_passwords.get(&fingerprint).into_iter().flatten().cloned());
            }
            found.into_iter().chain(state.find_by_token_hash(digest)).map(move |found| (index, found))
        });
        Ok(matches.collect())
    }

    /// The shapes of the visible values, except findable values and private keys, and whether all could be decrypted.
    pub fn value_shapes(
        &self,
        state: &State,
        is_visible: impl Fn(&FingerprintMatch) -> bool,
    ) -> (BTreeSet<ValueShape>, bool) {
        let (mut shapes, mut is_complete) = (BTreeSet::new(), true);
        for (_, texts) in self.open_secrets(state, |found, _| is_visible(found)) {
            is_complete &= texts.is_some();
            let texts = texts.iter().flatten().map(|text| text.expose_secret().trim());
            let unrecognized = texts.filter(|text| !is_findable_value(text) && key_digests(text).is_empty());
            shapes.extend(unrecognized.map(ValueShape::of));
        }
        (shapes, is_complete)
    }

    /// The digests of the admin secrets, and optionally those of all private keys.
    fn opened_digests(
        &self,
        state: &State,
        includes_keys: bool,
    ) -> BTreeMap<[u8; 32], Vec<FingerprintMatch>> {
        let is_needed = |found: &FingerprintMatch, sealed: Option<&Ciphertext>| {
            found.admin_secret().is_some()
                || (includes_keys && sealed.is_some_and(|it| it.as_bytes().len() > MIN_PRIVATE_KEY_BYTES))
        };
        let mut matches = BTreeMap::<_, Vec<_>>::new();
        for (found, texts) in self.open_secrets(state, is_needed) {
            let mut digests = BTreeSet::new();
            for text in texts.iter().flatten().map(SecretString::expose_secret) {
                digests.extend(found.admin_secret().map(|_| leak::digest(text)));
                digests.extend(includes_keys.then(|| key_digests(text)).into_iter().flatten());
            }
            digests.into_iter().for_each(|digest| matches.entry(digest).or_default().push(found.clone()));
        }
        matches
    }

    /// The fingerprint key and the data keys are left out, because they never leave a node.
    fn open_secrets<'a>(
        &'a self,
        state: &'a State,
        is_needed: impl Fn(&FingerprintMatch, Option<&Ciphertext>) -> bool + 'a,
    ) -> impl Iterator<Item = OpenedSecret> + 'a {
        let roots = self.lock_roots().clone().into_iter().filter_map(|root| {
            let subject = LeakSubject::Admin(AdminSecret::RootKey(root.id()));
            let found = FingerprintMatch { subject, status: ValueStatus::Stored };
            is_needed(&found, None).then(|| (found, Some(root.texts())))
        });
        let roots: Vec<_> = roots.collect();
        let stored = state.sealed_values_after(None).filter_map(move |(location, sealed)| {
            let found = FingerprintMatch::stored_at(location.clone());
            (location != SecretLocation::FingerprintKey && is_needed(&found, Some(sealed))).then(|| {
                let opened = self.open(state, sealed, &location.associated_data());
                let opened = opened
                    .inspect_err(|error| tracing::warn!(%location, %error, "a leak check skips a value"));
                (found, opened.ok().map(|plaintext| texts_at(&location, plaintext)))
            })
        });
        stored.chain(roots)
    }
}

pub(super) fn key_digests(text: &str) -> Vec<[u8; 32]> {
    if text.len() < MIN_PRIVATE_KEY_BYTES { Vec::new() } else { leak::private_key_digests(text) }
}

fn texts_at(location: &SecretLocation, plaintext: SecretString) -> Vec<SecretString> {
    let material = match location {
        SecretLocation::Version(..) | SecretLocation::Grant(_) => {
            return secret_texts(&Material::from_text(plaintext));
        }
        SecretLocation::Store(_) | SecretLocation::Notification(_) => {
            serde_json::from_str::<BTreeMap<String, SecretString>>(plaintext.expose_secret())
                .map_or_else(|_| Material::from_text(plaintext), Material::new)
        }
        SecretLocation::Target(_)
        | SecretLocation::Stream(_)
        | SecretLocation::SigningKey(_)
        | SecretLocation::SignIn(_)
        | SecretLocation::FingerprintKey => Material::from_text(plaintext),
    };
    // The token in an `Authorization` header can leak without its scheme.
    let without_scheme = |text: &str| {
        ["Bearer ", "Basic ", "Splunk "].iter().find_map(|it| text.strip_prefix(it)).map(Into::into)
    };
    let fields = material.iter().filter(|(name, _)| !is_public_field(name)).map(|(name, text)| {
        (name.to_owned(), without_scheme(text.expose_secret()).unwrap_or_else(|| text.clone()))
    });
    secret_texts(&Material::new(fields))
}
