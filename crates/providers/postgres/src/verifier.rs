//! Computes SCRAM verifiers (RFC 5803). A verifier is not enough to log in.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use postgres_protocol::password::scram_sha_256;
use zeroize::Zeroizing;

/// The iteration count of servers that have no `scram_iterations` setting.
pub const DEFAULT_ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("it is not zero");
const SALT_BYTES: usize = 16;

/// Computes a SCRAM-SHA-256 verifier with a random salt.
pub fn scram_verifier(password: &str, iterations: NonZeroU32) -> String {
    // Non-ASCII passwords must be normalised first, which the library does.
    if !password.is_ascii() {
        return scram_sha_256(password.as_bytes());
    }
    scram_verifier_with_salt(password, iterations, rand::random::<[u8; SALT_BYTES]>())
}

fn scram_verifier_with_salt(password: &str, iterations: NonZeroU32, salt: [u8; SALT_BYTES]) -> String {
    let mut salted = Zeroizing::new([0; digest::SHA256_OUTPUT_LEN]);
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &salt, password.as_bytes(), &mut *salted);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &*salted);
    let stored = digest::digest(&digest::SHA256, hmac::sign(&key, b"Client Key").as_ref());
    let server = hmac::sign(&key, b"Server Key");
    let [salt, stored, server] =
        [&salt[..], stored.as_ref(), server.as_ref()].map(|bytes| STANDARD.encode(bytes));
    format!("SCRAM-SHA-256${iterations}:{salt}${stored}:{server}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Password, salt and rounds are those of the example in RFC 7677, section 3.
    #[test]
    fn verifier_matches_what_the_server_would_store() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap().try_into().unwrap();
        assert_eq!(
            scram_verifier_with_salt("pencil", DEFAULT_ITERATIONS, salt),
            "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
        );
        assert_ne!(
            scram_verifier("pencil", DEFAULT_ITERATIONS),
            scram_verifier("pencil", DEFAULT_ITERATIONS)
        );
        assert!(scram_verifier("tužka", DEFAULT_ITERATIONS).starts_with("SCRAM-SHA-256$4096:"));
    }
}
