//! Key rings: the versions of a credential that verifiers trust at the same time, and the fields that deliver them.

use std::{collections::BTreeMap, fmt::Display};

use aws_lc_rs::{
    encoding::{AsBigEndian as _, EcPrivateKeyBin},
    error::KeyRejected,
    signature::{EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _},
};
use types::target::Target;

use crate::{Fault, Login, Material, target::kind_of};

/// The field that marks a ring. It lists the versions, separated by commas.
pub const RING: &str = "ring";
/// The field with the key that signers use.
pub const SIGNING_KEY: &str = "key";
/// The field with the ring as a JSON Web Key Set.
pub const JWKS: &str = "jwks";
/// The fields that describe the current key, and are absent while there is none.
pub const CURRENT_KEY_FIELDS: [&str; 4] = [SIGNING_KEY, "kid", "alg", "public_key"];
/// A provider receives each verifier's check URL as a parameter of its target: this prefix and the consumer's name.
pub const CHECK_URL_PREFIX: &str = "check_url.";
/// The field with the certificate of one CA of a trust bundle.
pub const CA_CERTIFICATE: &str = "certificate";
/// The parameter in which the provider of a certificate receives the current CA of its `issuedBy` bundle, as PEM. It is
/// empty while the bundle has none.
pub const CURRENT_CA_PARAM: &str = "issued_by.current_ca";
/// The parameter in which a provider that issues a ring's keys receives the principals that it must not issue again,
/// separated by commas.
pub const USED_KEYS_PARAM: &str = "ring.used_keys";

#[derive(Clone, Debug, Default)]
pub struct KeyRing {
    /// The version that signers use.
    pub current: Option<u32>,
    /// The keys with their version numbers, the current one first.
    pub keys: Vec<(u32, Login)>,
}

/// The fields that a consumer receives.
#[derive(Debug, Default)]
pub struct RenderedRing {
    pub public: BTreeMap<String, String>,
    pub secrets: Material,
}

/// A supplied key or certificate cannot be used. The message gives the cause, and never quotes the value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidValueError(String);

impl InvalidValueError {
    pub fn new(cause: impl Display) -> Self {
        Self(cause.to_string())
    }
}

impl KeyRing {
    #[must_use]
    pub fn current_key(&self) -> Option<&Login> {
        self.keys.iter().find(|(number, _)| Some(*number) == self.current).map(|(_, login)| login)
    }

    pub fn logins(&self) -> impl Iterator<Item = &Login> {
        self.keys.iter().map(|(_, login)| login)
    }

    /// The value of the field [`RING`].
    #[must_use]
    pub fn version_list(&self) -> String {
        self.keys.iter().map(|(number, _)| number.to_string()).collect::<Vec<_>>().join(",")
    }

    /// Renders the ring in the format of the target's kind.
    pub fn render(&self, target: &Target, is_signer: bool) -> Result<RenderedRing, Fault> {
        let mut rendered = kind_of(target)?.render_ring(self, is_signer)?;
        rendered.public.insert(RING.to_owned(), self.version_list());
        Ok(rendered)
    }
}

/// Reads an ECDSA key and rebuilds it, because its encoding can vary: for example, the public half is optional. Each key
/// then has only one stored form, by which it is recognized after its revocation.
pub fn read_ecdsa(curve: &'static EcdsaSigningAlgorithm, der: &[u8]) -> Result<EcdsaKeyPair, KeyRejected> {
    let pair = EcdsaKeyPair::from_private_key_der(curve, der)?;
    let private: EcPrivateKeyBin<'_> = pair.private_key().as_be_bytes()?;
    EcdsaKeyPair::from_private_key_and_public_key(curve, private.as_ref(), pair.public_key().as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ecdsa_key_has_one_form_with_or_without_its_public_half() {
        let curve = &aws_lc_rs::signature::ECDSA_P256_SHA256_FIXED_SIGNING;
        let pair = EcdsaKeyPair::generate(curve).unwrap();
        let private: EcPrivateKeyBin<'_> = pair.private_key().as_be_bytes().unwrap();
        // SEC 1: the version, the private key and the curve.
        let curve_id = b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
        let bare = [b"\x30\x31\x02\x01\x01\x04\x20", private.as_ref(), curve_id].concat();
        let read = read_ecdsa(curve, &bare).unwrap();
        assert!(read.to_pkcs8v1().unwrap().as_ref() == pair.to_pkcs8v1().unwrap().as_ref());
    }
}
