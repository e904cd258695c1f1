//! Encodes and compares passwords and timestamps in the formats that directories store.

use std::time::UNIX_EPOCH;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512, digest};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use sha2::{Digest as _, Sha256};
use types::time::Time;
use zeroize::Zeroizing;

const SHA1_BYTES: usize = 20;
const SALT_BYTES: usize = 8;
/// From 1601 to 1970, in milliseconds.
const WINDOWS_EPOCH_MS: u64 = 11_644_473_600_000;

/// Active Directory counts time in ticks of 100 ns.
pub const WINDOWS_TICKS_PER_MS: u64 = 10_000;

/// Returns a `userPassword` value that every OpenLDAP understands. Passwords are long and random, so the speed of the
/// hash makes no difference to guessing. The salt is derived from the password, so the same password is never added
/// twice, and can be removed without reading the other values.
pub fn ssha_hash(password: &str) -> Vec<u8> {
    let salt = Sha256::new().chain_update("salt of ").chain_update(password).finalize();
    let salt = &salt[..SALT_BYTES];
    let salted = Zeroizing::new([password.as_bytes(), salt].concat());
    format_ssha(digest(&SHA1_FOR_LEGACY_USE_ONLY, &salted).as_ref(), salt)
}

/// Returns a value that matches no password. Some object classes require a value.
pub fn unusable_hash() -> Vec<u8> {
    format_ssha(&[0; SHA1_BYTES], &[0; SALT_BYTES])
}

fn format_ssha(digest: &[u8], salt: &[u8]) -> Vec<u8> {
    format!("{{SSHA}}{}", BASE64_STANDARD.encode([digest, salt].concat())).into_bytes()
}

/// Whether a `userPassword` value matches a password, whoever stored it. `None` if its scheme is not supported here.
pub fn matches_stored_value(stored: &str, password: &str) -> Option<bool> {
    let Some((scheme, value)) = stored.strip_prefix('{').and_then(|rest| rest.split_once('}')) else {
        return Some(stored == password);
    };
    let algorithm = match scheme.to_ascii_uppercase().as_str() {
        "CLEARTEXT" => return Some(value == password),
        "SHA" | "SSHA" => &SHA1_FOR_LEGACY_USE_ONLY,
        "SHA256" | "SSHA256" => &SHA256,
        "SHA384" | "SSHA384" => &SHA384,
        "SHA512" | "SSHA512" => &SHA512,
        _ => return None,
    };
    let value = BASE64_STANDARD.decode(value).ok()?;
    let (hash, salt) = value.split_at_checked(algorithm.output_len())?;
    let salted = Zeroizing::new([password.as_bytes(), salt].concat());
    Some(digest(algorithm, &salted).as_ref() == hash)
}

/// A value of `unicodePwd`: in quotes and UTF-16 (MS-ADTS 3.1.1.3.1.5).
pub fn encode_unicode_pwd(password: &str) -> Vec<u8> {
    let text = Zeroizing::new(format!("\"{password}\""));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Formats a time for Active Directory: ticks of 100 ns since 1601.
pub fn to_windows_time(time: Time) -> String {
    time.0.saturating_add(WINDOWS_EPOCH_MS).saturating_mul(WINDOWS_TICKS_PER_MS).to_string()
}

pub const fn from_windows_time(ticks: u64) -> Time {
    Time((ticks / WINDOWS_TICKS_PER_MS).saturating_sub(WINDOWS_EPOCH_MS))
}

/// Parses an LDAP time (RFC 4517, section 3.3.13) in UTC, such as `20261221165545Z` or `20261221165545.783371Z`.
pub fn parse_ldap_time(text: &str) -> Option<Time> {
    let (digits, rest) = text.split_at_checked(14)?;
    let part = |from: usize, to: usize| digits.get(from..to);
    let (date, time) =
        ((part(0, 4)?, part(4, 6)?, part(6, 8)?), (part(8, 10)?, part(10, 12)?, part(12, 14)?));
    let rfc3339 = format!("{}-{}-{}T{}:{}:{}{rest}", date.0, date.1, date.2, time.0, time.1, time.2);
    let since_epoch = humantime::parse_rfc3339(&rfc3339).ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(since_epoch.as_millis()).ok().map(Time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_and_times_are_encoded_for_each_directory() {
        assert_eq!(encode_unicode_pwd("aé"), [34, 0, 97, 0, 233, 0, 34, 0]);
        assert_eq!(to_windows_time(Time(0)), "116444736000000000");
        assert_eq!(ssha_hash("one"), ssha_hash("one"));
        assert_ne!(ssha_hash("one"), ssha_hash("two"));
    }

    #[test]
    fn stored_passwords_are_matched_in_every_known_scheme() {
        let revolve_hash = String::from_utf8(ssha_hash("one")).unwrap();
        // As `slappasswd -s one` wrote it, with each of its schemes.
        for stored in [
            revolve_hash.as_str(),
            "one",
            "{SSHA}BAe1GWfhoJ1MGqXmdLszzySMvA3KHjmu",
            "{SHA}/gW83NxJKAEngaXxoqd8u1OY4QY=",
        ] {
            assert_eq!(matches_stored_value(stored, "one"), Some(true), "{stored}");
            assert_eq!(matches_stored_value(stored, "two"), Some(false), "{stored}");
        }
        assert_eq!(matches_stored_value("{CRYPT}$6$x$y", "one"), None);
        assert_eq!(matches_stored_value("{SSHA}AAAA", "one"), None);
    }

    #[test]
    fn times_of_both_directories_are_read() {
        assert_eq!(parse_ldap_time("19700101000001Z"), Some(Time(1_000)));
        assert_eq!(parse_ldap_time("19700101000001.5Z"), Some(Time(1_500)));
        assert_eq!(parse_ldap_time("000001010000Z"), None);
        assert_eq!(from_windows_time(116_444_736_010_000_000), Time(1_000));
    }
}
