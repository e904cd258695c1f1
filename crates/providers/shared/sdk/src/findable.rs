//! The form of generated values that secret scanners can find: a prefix, random characters and a checksum.
//!
//! The form is public, and the rules in `integrations/scanners` depend on it.

use types::target::Alphabet;

/// Alphanumeric, so that it fits every alphabet.
pub const PREFIX: &str = "rv1s";
/// Follows the prefix if the alphabet has symbols. No other symbol is used, so that a scanner sees where a value ends.
pub(crate) const SYMBOL: char = '_';
pub(crate) const CHECKSUM_CHARS: usize = 6;

/// Whether `text` has the prefix and a valid checksum. Anyone can construct such a text, so this proves no origin.
#[must_use]
pub fn is_findable_value(text: &str) -> bool {
    text.starts_with(PREFIX)
        && text.as_bytes().split_last_chunk().is_some_and(|(body, last)| checksum(body) == *last)
}

/// The CRC-32 of `body` in base 62, with the most significant digit first. The digits are `A-Z`, `a-z` and `0-9`.
pub(crate) fn checksum(body: &[u8]) -> [u8; CHECKSUM_CHARS] {
    let digits = Alphabet::Alphanumeric.characters().as_bytes();
    let crc = crc32fast::hash(body) as usize;
    [5, 4, 3, 2, 1, 0].map(|place| digits[crc / digits.len().pow(place) % digits.len()])
}

#[cfg(test)]
mod tests {
    use types::target::SecretPolicy;

    use super::*;
    use crate::Password;

    #[test]
    fn a_findable_value_has_the_length_and_alphabet_of_its_policy() {
        for alphabet in Alphabet::ALL {
            for length in [32, 40, 256] {
                let password = Password::generate(&SecretPolicy { length, alphabet, findable: Some(true) });
                let text = password.expose();
                assert_eq!(text.len(), usize::from(length));
                assert!(text.chars().all(|c| alphabet.characters().contains(c)));
                assert_eq!(text.contains(SYMBOL), alphabet != Alphabet::Alphanumeric);
                assert!(is_findable_value(text) && !is_findable_value(&text[..text.len() - 1]));
            }
        }
    }

    #[test]
    fn the_checksum_is_stable() {
        // The check value of CRC-32 is 0xCBF43926.
        assert_eq!(&checksum(b"123456789"), b"DtjbWO");
        assert!(!is_findable_value(PREFIX) && !is_findable_value("rv1sééééé"));
    }
}
