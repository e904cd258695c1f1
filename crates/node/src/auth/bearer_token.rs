//! Bearer tokens: `rvlt_<name>.<secret>`. The secret is 32 random bytes, encoded as 43 characters of base64url. The
//! cluster stores only the SHA-256 of those bytes.

use std::fmt;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use model::name::TokenName;
use secrecy::{ExposeSecret as _, ExposeSecretMut as _, SecretBox, SecretString};
use sha2::{Digest as _, Sha256};

/// A fixed prefix lets secret scanners find leaked tokens in code and logs.
const PREFIX: &str = "rvlt_";
const SECRET_BYTES: usize = 32;
const SECRET_TEXT_BYTES: usize = 43;
/// Maximum length of a token.
const MAX_TOKEN_BYTES: usize = PREFIX.len() + model::caps::NAME_BYTES + 1 + SECRET_TEXT_BYTES;

pub struct BearerToken {
    name: TokenName,
    secret: SecretBox<[u8; SECRET_BYTES]>,
}

/// Never includes the input, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a token: a token looks like `rvlt_<name>.<43 characters>`")]
pub struct InvalidTokenError;

impl BearerToken {
    pub fn generate(name: TokenName) -> Self {
        let mut secret = SecretBox::new(Box::new([0; SECRET_BYTES]));
        aws_lc_rs::rand::fill(secret.expose_secret_mut()).expect("the system's random generator works");
        Self { name, secret }
    }

    /// Accepts only what [`BearerToken::to_text`] writes.
    pub fn parse(text: &str) -> Result<Self, InvalidTokenError> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(InvalidTokenError);
        }
        let (name, encoded) =
            text.strip_prefix(PREFIX).and_then(|rest| rest.rsplit_once('.')).ok_or(InvalidTokenError)?;
        let name = name.parse().map_err(|_| InvalidTokenError)?;
        let mut secret = SecretBox::new(Box::new([0; SECRET_BYTES]));
        match URL_SAFE_NO_PAD.decode_slice(encoded, secret.expose_secret_mut()) {
            Ok(SECRET_BYTES) => Ok(Self { name, secret }),
            Ok(_) | Err(_) => Err(InvalidTokenError),
        }
    }

    pub(super) fn with_secret(name: TokenName, secret: [u8; SECRET_BYTES]) -> Self {
        Self { name, secret: SecretBox::new(Box::new(secret)) }
    }

    pub fn secret(&self) -> &[u8; SECRET_BYTES] {
        self.secret.expose_secret()
    }

    pub const fn name(&self) -> &TokenName {
        &self.name
    }

    /// The SHA-256 that the cluster stores.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.secret.expose_secret()).into()
    }

    pub fn to_text(&self) -> SecretString {
        let mut text = String::with_capacity(MAX_TOKEN_BYTES);
        text.push_str(PREFIX);
        text.push_str(self.name.as_str());
        text.push('.');
        URL_SAFE_NO_PAD.encode_string(self.secret.expose_secret(), &mut text);
        text.into()
    }

    /// Whether `hash` is this token's hash. Takes the same time if `hash` is `None`.
    pub fn matches_hash(&self, hash: Option<&[u8; 32]>) -> bool {
        let equal = verify_slices_are_equal(&self.hash(), hash.unwrap_or(&[0; 32])).is_ok();
        equal && hash.is_some()
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bearer({}, [redacted])", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bearer() -> BearerToken {
        BearerToken::generate("ci.deploy-1".parse().unwrap())
    }

    #[test]
    fn a_token_round_trips_through_its_text() {
        for _ in 0..100 {
            let bearer = bearer();
            let text = bearer.to_text();
            let parsed = BearerToken::parse(text.expose_secret()).unwrap();
            assert_eq!(parsed.name().as_str(), "ci.deploy-1");
            assert!(parsed.matches_hash(Some(&bearer.hash())));
        }
    }

    #[test]
    fn an_altered_token_never_parses_to_the_original() {
        let text = bearer().to_text();
        let text = text.expose_secret();
        for index in 0..text.len() {
            for other in [b'A', b'_', b'.', b'=', b' ', 0x7f] {
                let mut bytes = text.as_bytes().to_vec();
                if std::mem::replace(&mut bytes[index], other) == other {
                    continue;
                }
                let changed = String::from_utf8(bytes).unwrap();
                let same =
                    BearerToken::parse(&changed).is_ok_and(|parsed| parsed.to_text().expose_secret() == text);
                assert!(!same, "byte {index}");
            }
            assert!(BearerToken::parse(&text[..index]).is_err(), "truncated to {index} bytes");
        }
        for extra in ["A", "=", "\n", ".", " "] {
            assert!(BearerToken::parse(&format!("{text}{extra}")).is_err());
        }
    }

    #[test]
    fn a_token_matches_only_its_own_hash() {
        let bearer = bearer();
        let other = BearerToken::generate(bearer.name().clone());
        assert!(!bearer.matches_hash(Some(&other.hash())));
        assert!(!bearer.matches_hash(None));
        assert!(!bearer.matches_hash(Some(&[0; 32])));
    }

    #[test]
    fn debug_output_hides_the_secret() {
        let bearer = bearer();
        let secret = bearer.to_text().expose_secret().rsplit_once('.').unwrap().1.to_owned();
        assert!(!format!("{bearer:?}").contains(&secret));
    }
}
