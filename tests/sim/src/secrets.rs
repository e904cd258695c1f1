//! Simulated secrets are numbers. Sealing one just writes it next to its associated data.

use std::sync::Arc;

use model::{State, resource::credential::Version, sealed::Ciphertext};
use node::{keys::KeyError, task::SecretCipher};
use provider_sdk::Login;
use secrecy::{ExposeSecret, SecretString};
use workers::{Seal, seal::SealError};

pub(crate) type Secret = u64;

/// Separates the associated data from the secret. No name contains it.
const SEPARATOR: char = '=';

/// Seals without a key, so that a seed always gives the same bytes.
#[derive(Debug)]
pub(crate) struct PlaintextSeal;

impl SecretCipher for PlaintextSeal {
    fn open(&self, _: &State, sealed: &Ciphertext, associated_data: &[u8]) -> Result<SecretString, KeyError> {
        let text = String::from_utf8_lossy(sealed.as_bytes());
        match text.split_once(SEPARATOR) {
            Some((sealed_for, secret)) if sealed_for.as_bytes() == associated_data => Ok(secret.into()),
            _ => Err(SealError::Altered.into()),
        }
    }

    fn sealing_key(&self, _: &State) -> Result<Arc<dyn Seal>, KeyError> {
        Ok(Arc::new(Self))
    }
}

impl Seal for PlaintextSeal {
    fn seal(&self, plaintext: &SecretString, associated_data: &[u8]) -> Result<Ciphertext, SealError> {
        let text =
            format!("{}{SEPARATOR}{}", String::from_utf8_lossy(associated_data), plaintext.expose_secret());
        Ciphertext::try_from(text.into_bytes()).map_err(|_| SealError::TooLong)
    }
}

pub(crate) fn seal(secret: Secret, associated_data: &[u8]) -> Ciphertext {
    PlaintextSeal.seal(&secret.to_string().into(), associated_data).expect("a number is within the limits")
}

pub(crate) fn unseal(sealed: &Ciphertext) -> Option<Secret> {
    let text = String::from_utf8_lossy(sealed.as_bytes());
    text.split_once(SEPARATOR)?.1.parse().ok()
}

/// Returns a login's secret. A deliberately wrong login yields zero, which is never issued.
pub(crate) fn secret_of(login: &Login) -> Secret {
    login.password().parse().unwrap_or_default()
}

/// User and secret of a version, as long as its secret is kept.
pub(crate) fn login(version: &Version) -> Option<(String, Secret)> {
    Some((version.principal.clone(), version.sealed.as_ref().and_then(unseal)?))
}
