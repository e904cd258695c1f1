//! Sealed secrets. The model holds secrets only in this opaque form, and never prints them.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{
    caps,
    name::{ConsumerName, CredentialName, GrantId, NotificationName, SignInName, StoreName, TargetName},
};

/// Starts a ciphertext that has fingerprints. Their count and the fingerprints follow, and then the encrypted value.
const FINGERPRINTS_MARKER: u8 = 0xf1;

/// Ciphertext of a secret bundle: key id, nonce and AEAD output. `workers::seal` encrypts and decrypts it.
/// The associated data comes from [`associated`], so a ciphertext cannot be moved to another location.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>", into = "Vec<u8>")]
pub struct Ciphertext(Vec<u8>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a sealed secret of {0} bytes is outside 1 to {max}", max = caps::SEALED_BYTES)]
pub struct SealedSizeError(usize);

impl Ciphertext {
    /// The ciphertext, with its header but without fingerprints.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        self.split_fingerprints().map_or(&self.0, |(_, encrypted)| encrypted)
    }

    /// Returns a copy that carries these fingerprints, up to [`caps::MAX_FINGERPRINTS`]. Needs feature level 4.
    #[must_use]
    pub fn with_fingerprints(&self, fingerprints: &[Fingerprint]) -> Self {
        let count = u8::try_from(fingerprints.len().min(caps::MAX_FINGERPRINTS)).unwrap_or(u8::MAX);
        let attached: Vec<u8> = fingerprints.iter().take(count.into()).flat_map(|value| value.0).collect();
        Self([&[FINGERPRINTS_MARKER, count][..], &attached, self.as_bytes()].concat())
    }

    #[must_use]
    pub fn has_fingerprints(&self) -> bool {
        self.split_fingerprints().is_some()
    }

    pub fn fingerprints(&self) -> impl Iterator<Item = Fingerprint> {
        let (attached, _) = self.split_fingerprints().unwrap_or_default();
        attached.as_chunks().0.iter().copied().map(Fingerprint)
    }

    fn split_fingerprints(&self) -> Option<(&[u8], &[u8])> {
        let [FINGERPRINTS_MARKER, count, rest @ ..] = self.0.as_slice() else { return None };
        rest.split_at_checked(usize::from(*count) * Fingerprint::BYTES)
    }

    /// The number of the data key that sealed this value. The header is the format byte 1, then the number in
    /// big-endian. Returns `None` if there is no such header.
    #[must_use]
    pub fn data_key_id(&self) -> Option<u32> {
        match self.as_bytes().split_first_chunk::<5>() {
            Some(([1, id @ ..], _)) => Some(u32::from_be_bytes(*id)),
            _ => None,
        }
    }

    /// SHA-256 of the ciphertext, which identifies it.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }
}

impl TryFrom<Vec<u8>> for Ciphertext {
    type Error = SealedSizeError;

    fn try_from(bytes: Vec<u8>) -> Result<Self, SealedSizeError> {
        let sealed = Self(bytes);
        let length = sealed.as_bytes().len();
        if (1..=caps::SEALED_BYTES).contains(&length) { Ok(sealed) } else { Err(SealedSizeError(length)) }
    }
}

impl From<Ciphertext> for Vec<u8> {
    fn from(sealed: Ciphertext) -> Self {
        sealed.0
    }
}

impl fmt::Debug for Ciphertext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

/// Where in the state a sealed secret is stored. Displayed as its associated data, such as `target/db/admin`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SecretLocation {
    Target(TargetName),
    Store(StoreName),
    Version(CredentialName, u32),
    Grant(GrantId),
    Notification(NotificationName),
    Stream(ConsumerName),
    SigningKey(u32),
    SignIn(SignInName),
    FingerprintKey,
}

impl SecretLocation {
    /// The associated data that binds a secret to this location.
    #[must_use]
    pub fn associated_data(&self) -> Vec<u8> {
        match self {
            Self::Target(name) => associated::target(name),
            Self::Store(name) => associated::store(name),
            Self::Version(name, number) => associated::version(name, *number),
            Self::Grant(id) => associated::grant(*id),
            Self::Notification(name) => associated::notification(name),
            Self::Stream(consumer) => associated::stream(consumer),
            Self::SigningKey(id) => associated::signing_key(*id),
            Self::SignIn(name) => format!("sign-in/{name}/client-secret").into_bytes(),
            Self::FingerprintKey => b"fingerprint-key".to_vec(),
        }
    }
}

impl fmt::Display for SecretLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&String::from_utf8_lossy(&self.associated_data()))
    }
}

/// Builds the associated data for each location of a sealed secret.
pub mod associated {
    use crate::name::{ConsumerName, CredentialName, GrantId, NotificationName, StoreName, TargetName};

    #[must_use]
    pub fn version(credential: &CredentialName, version: u32) -> Vec<u8> {
        format!("credential/{credential}/version/{version}").into_bytes()
    }

    #[must_use]
    pub fn target(target: &TargetName) -> Vec<u8> {
        format!("target/{target}/admin").into_bytes()
    }

    #[must_use]
    pub fn store(store: &StoreName) -> Vec<u8> {
        format!("store/{store}/access").into_bytes()
    }

    #[must_use]
    pub fn grant(grant: GrantId) -> Vec<u8> {
        format!("grant/{grant}").into_bytes()
    }

    /// Whether the associated data came from [`version`] or [`grant`].
    #[must_use]
    pub fn is_version_or_grant(associated: &[u8]) -> bool {
        associated.starts_with(b"credential/") || associated.starts_with(b"grant/")
    }

    #[must_use]
    pub fn notification(notification: &NotificationName) -> Vec<u8> {
        format!("notification/{notification}/access").into_bytes()
    }

    #[must_use]
    pub fn stream(consumer: &ConsumerName) -> Vec<u8> {
        format!("consumer/{consumer}/stream").into_bytes()
    }

    #[must_use]
    pub fn signing_key(id: u32) -> Vec<u8> {
        format!("signing-key/{id}").into_bytes()
    }
}

/// The first half of a 256-bit hash of a secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fingerprint(#[serde(with = "serde_bytes")] pub [u8; Fingerprint::BYTES]);

impl Fingerprint {
    pub const BYTES: usize = 16;

    #[must_use]
    pub fn from_hash(hash: &[u8; 32]) -> Self {
        Self(std::array::from_fn(|index| hash[index]))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Fingerprint([redacted])")
    }
}
