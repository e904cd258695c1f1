//! Hashes passwords for SCRAM. That takes thousands of rounds, so the test logins reuse the result.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use aws_lc_rs::digest::{SHA256, digest};
pub use postgres_scram::DEFAULT_ITERATIONS;
use postgres_scram::{ScramKeys, ScramSalt};
use provider_sdk::ExpiringList;

/// Each with the hash of its password. The lifetime covers the consecutive steps of a rotation.
static KEYS: ExpiringList<(Vec<u8>, Arc<ScramKeys>)> = ExpiringList::new(Duration::from_secs(10));

/// Computes a SCRAM-SHA-256 verifier with a random salt. A verifier is not enough to log in.
pub fn scram_verifier(password: &str, iterations: NonZeroU32) -> String {
    scram_keys(password, ScramSalt::with_iterations(iterations)).verifier()
}

pub fn scram_keys(password: &str, salt: ScramSalt) -> Arc<ScramKeys> {
    let hash = digest(&SHA256, password.as_bytes()).as_ref().to_vec();
    let known = KEYS.find(|(other, keys)| (keys.salt == salt && *other == hash).then(|| Arc::clone(keys)));
    known.unwrap_or_else(|| {
        let keys = Arc::new(ScramKeys::new(&password.into(), salt));
        KEYS.insert((hash, Arc::clone(&keys)));
        keys
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_are_reused_only_for_the_same_password_and_salt() {
        let salt = ScramSalt::random();
        let keys = scram_keys("pencil", salt.clone());
        assert!(Arc::ptr_eq(&keys, &scram_keys("pencil", salt.clone())));
        assert_ne!(keys.verifier(), scram_keys("pen", salt).verifier());
        assert_ne!(keys.verifier(), scram_verifier("pencil", DEFAULT_ITERATIONS));
    }
}
