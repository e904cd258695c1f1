//! Join tokens: `rvj_<name>.<secret>.<authority>`. The secret is 32 random bytes as 43 characters of base64url; the
//! cluster stores only its SHA-256. The authority is the SHA-256 of the client port's CA public key in the same form,
//! or `-` for a plain text port. The CA is derived from the root key, so a new node can detect locally that it has the
//! wrong root key.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use model::name::JoinTokenName;
use secrecy::{ExposeSecret as _, ExposeSecretMut as _, SecretBox, SecretString};
use sha2::{Digest as _, Sha256};

/// A fixed prefix lets secret scanners find leaked join tokens in code and logs.
const PREFIX: &str = "rvj_";
const SECRET_BYTES: usize = 32;
const ENCODED_BYTES: usize = 43;
/// Stands for a client port without a certificate.
const NO_AUTHORITY: &str = "-";
/// Maximum length of a join token.
const MAX_TOKEN_BYTES: usize = PREFIX.len() + model::caps::NAME_BYTES + 2 * (1 + ENCODED_BYTES);

pub struct JoinToken {
    name: JoinTokenName,
    secret: SecretBox<[u8; SECRET_BYTES]>,
    authority: Option<[u8; SECRET_BYTES]>,
}

/// Never includes the input, which may be a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a join token: one looks like `rvj_<name>.<43 characters>.<43 characters or ->`")]
pub struct InvalidJoinTokenError;

impl JoinToken {
    #[must_use]
    pub fn generate(name: JoinTokenName, authority: Option<[u8; SECRET_BYTES]>) -> Self {
        let mut secret = SecretBox::new(Box::new([0; SECRET_BYTES]));
        aws_lc_rs::rand::fill(secret.expose_secret_mut()).expect("the system's random generator works");
        Self { name, secret, authority }
    }

    /// Accepts only what [`JoinToken::to_text`] writes.
    pub fn parse(text: &str) -> Result<Self, InvalidJoinTokenError> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(InvalidJoinTokenError);
        }
        let rest = text.strip_prefix(PREFIX).ok_or(InvalidJoinTokenError)?;
        let (rest, authority) = rest.rsplit_once('.').ok_or(InvalidJoinTokenError)?;
        let (name, encoded) = rest.rsplit_once('.').ok_or(InvalidJoinTokenError)?;
        let name = name.parse().map_err(|_| InvalidJoinTokenError)?;
        let mut secret = SecretBox::new(Box::new([0; SECRET_BYTES]));
        decode(encoded, secret.expose_secret_mut())?;
        let authority = if authority == NO_AUTHORITY {
            None
        } else {
            let mut bytes = [0; SECRET_BYTES];
            decode(authority, &mut bytes)?;
            Some(bytes)
        };
        Ok(Self { name, secret, authority })
    }

    #[must_use]
    pub const fn name(&self) -> &JoinTokenName {
        &self.name
    }

    /// The SHA-256 that the cluster stores.
    #[must_use]
    pub fn hash(&self) -> [u8; SECRET_BYTES] {
        Sha256::digest(self.secret.expose_secret()).into()
    }

    /// The SHA-256 of the client port's CA public key; none for a plain text port.
    #[must_use]
    pub const fn authority_fingerprint(&self) -> Option<[u8; SECRET_BYTES]> {
        self.authority
    }

    #[must_use]
    pub fn to_text(&self) -> SecretString {
        let mut text = String::with_capacity(MAX_TOKEN_BYTES);
        text.push_str(PREFIX);
        text.push_str(self.name.as_str());
        text.push('.');
        URL_SAFE_NO_PAD.encode_string(self.secret.expose_secret(), &mut text);
        text.push('.');
        match self.authority {
            Some(authority) => URL_SAFE_NO_PAD.encode_string(authority, &mut text),
            None => text.push_str(NO_AUTHORITY),
        }
        text.into()
    }
}

fn decode(text: &str, into: &mut [u8; SECRET_BYTES]) -> Result<(), InvalidJoinTokenError> {
    match URL_SAFE_NO_PAD.decode_slice(text, into) {
        Ok(SECRET_BYTES) if text.len() == ENCODED_BYTES => Ok(()),
        Ok(_) | Err(_) => Err(InvalidJoinTokenError),
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}, [redacted])", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_token_round_trips_through_its_text() {
        for authority in [None, Some([7; SECRET_BYTES])] {
            let token = JoinToken::generate("rack.4".parse().unwrap(), authority);
            let text = token.to_text();
            let parsed = JoinToken::parse(text.expose_secret()).unwrap();
            assert_eq!(
                (parsed.name(), parsed.hash(), parsed.authority_fingerprint()),
                (token.name(), token.hash(), authority)
            );
            assert!(!format!("{token:?}").contains(text.expose_secret().split('.').nth_back(1).unwrap()));
        }
    }

    #[test]
    fn malformed_join_tokens_are_rejected() {
        let token = JoinToken::generate("a".parse().unwrap(), Some([7; SECRET_BYTES])).to_text();
        let text = token.expose_secret();
        for length in 0..text.len() {
            assert!(JoinToken::parse(&text[..length]).is_err(), "truncated to {length} bytes");
        }
        for extra in ["A", "=", "\n", ".", ".-"] {
            assert!(JoinToken::parse(&format!("{text}{extra}")).is_err(), "{extra}");
        }
        assert!(JoinToken::parse(&text.replace("rvj_", "rvlt_")).is_err());
    }
}
