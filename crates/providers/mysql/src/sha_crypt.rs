//! MySQL's password hash: SHA-256 crypt (`$5$` in crypt(3)) with a salt of 20 characters, which no library accepts.
//! <https://www.akkadia.org/drepper/SHA-crypt.txt>

use aws_lc_rs::{
    constant_time::verify_slices_are_equal,
    digest::{Context, SHA256, SHA256_OUTPUT_LEN},
};
use rand::distr::{Alphanumeric, SampleString as _};
use zeroize::Zeroizing;

type Sha256Hash = Zeroizing<[u8; SHA256_OUTPUT_LEN]>;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const SALT_LEN: usize = 20;
/// The highest `caching_sha2_password_digest_rounds`. A hash with more rounds counts as an unknown format.
const MAX_ROUNDS: usize = 4_095_000;

/// Whether `password` matches the stored hash. `None` if the hash has another format.
pub fn verify_password(stored: &str, password: &str) -> Option<bool> {
    let (rounds, salt, hash) = parse_stored(stored)?;
    let computed = Zeroizing::new(encode_hash(&hash_password(password.as_bytes(), salt.as_bytes(), rounds)));
    Some(verify_slices_are_equal(computed.as_bytes(), hash.as_bytes()).is_ok())
}

/// Hashes a password as `caching_sha2_password` stores it.
pub fn caching_sha2_hash(password: &str) -> String {
    let salt = Alphanumeric.sample_string(&mut rand::rng(), SALT_LEN);
    format!("$A$005${salt}{}", encode_hash(&hash_password(password.as_bytes(), salt.as_bytes(), 5_000)))
}

/// Parses the rounds, salt and hash from `$A$005$…` (`caching_sha2_password`, with thousands of rounds in hexadecimal)
/// or `$5$…` (`sha256_password`).
fn parse_stored(stored: &str) -> Option<(usize, &str, &str)> {
    if let Some(rest) = stored.strip_prefix("$A$") {
        let (thousands, rest) = rest.split_once('$')?;
        let rounds = usize::from_str_radix(thousands, 16).ok()?.checked_mul(1_000)?;
        let (salt, hash) = rest.split_at_checked(SALT_LEN)?;
        return (1..=MAX_ROUNDS).contains(&rounds).then_some((rounds, salt, hash));
    }
    let (salt, hash) = stored.strip_prefix("$5$")?.rsplit_once('$')?;
    Some((5_000, salt, hash))
}

/// Follows the specification step by step. All constants come from there.
fn hash_password(password: &[u8], salt: &[u8], rounds: usize) -> Sha256Hash {
    let inner = digest(&[password, salt, password]);
    let mut outer = Context::new(&SHA256);
    outer.update(password);
    outer.update(salt);
    outer.update(&cycle_to_length(&inner, password.len()));
    let mut bits = password.len();
    while bits > 0 {
        outer.update(if bits & 1 == 1 { &inner[..] } else { password });
        bits >>= 1;
    }
    let mut hash = finish_digest(outer);
    let passwords = cycle_to_length(&digest_repeated(password, password.len()), password.len());
    let salts = cycle_to_length(&digest_repeated(salt, 16 + usize::from(hash[0])), salt.len());
    for round in 0..rounds {
        let is_odd = round % 2 == 1;
        let mut next = Context::new(&SHA256);
        next.update(if is_odd { &passwords } else { &hash[..] });
        if round % 3 != 0 {
            next.update(&salts);
        }
        if round % 7 != 0 {
            next.update(&passwords);
        }
        next.update(if is_odd { &hash[..] } else { &passwords });
        hash = finish_digest(next);
    }
    hash
}

fn digest(parts: &[&[u8]]) -> Sha256Hash {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    finish_digest(context)
}

fn digest_repeated(part: &[u8], times: usize) -> Sha256Hash {
    let mut context = Context::new(&SHA256);
    (0..times).for_each(|_| context.update(part));
    finish_digest(context)
}

fn finish_digest(context: Context) -> Sha256Hash {
    let mut hash = Sha256Hash::default();
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// Repeats the hash to fill `len` bytes.
fn cycle_to_length(hash: &Sha256Hash, len: usize) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(hash.iter().copied().cycle().take(len).collect())
}

/// Encodes the hash in crypt's alphabet and byte order: three bytes that are ten apart become four characters.
fn encode_hash(hash: &Sha256Hash) -> String {
    let mut text = String::with_capacity(43);
    let mut add = |[high, middle, low]: [u8; 3], characters: usize| {
        let bits = u32::from_be_bytes([0, high, middle, low]);
        let character = |index: usize| char::from(ALPHABET[(bits >> (6 * index)) as usize & 63]);
        text.extend((0..characters).map(character));
    };
    let mut indices = [0, 10, 20];
    for _ in 0..10 {
        add(indices.map(|index| hash[index]), 4);
        indices = [indices[2] + 1, indices[0] + 1, indices[1] + 1];
    }
    add([0, hash[31], hash[30]], 3);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_match_the_hashes_that_mysql_stores() {
        // Written by MySQL 9.7 for `new-one`.
        let stored =
            "$A$00A$M\u{4}KT*F{)zT\u{7}\u{10}ViR!\u{2}*^wFh5m9oJxYsd2aSZdZd964uwa1mC7xubSDE3P9otxfz8";
        assert_eq!(verify_password(stored, "new-one"), Some(true));
        assert_eq!(verify_password(stored, "old-one"), Some(false));
        // From the specification.
        let stored = "$5$saltstring$5B8vYYiY.CVt1RlTTf8KbXBH3hsxY/GNooZaBBGWEc5";
        assert_eq!(verify_password(stored, "Hello world!"), Some(true));
        for other in ["", "*9F", "$A$", "$A$005$short", "$A$FFFFFF$12345678901234567890x", "$6$a$b"] {
            assert_eq!(verify_password(other, "x"), None, "{other}");
        }
    }

    #[test]
    fn the_most_rounds_that_mysql_allows_are_read() {
        let rounds = parse_stored("$A$FFF$12345678901234567890x").map(|(rounds, ..)| rounds);
        assert_eq!(rounds, Some(4_095_000));
    }
}
