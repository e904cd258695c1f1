//! Fuzzing entry points for keys and sealed secrets. Each takes arbitrary bytes and must return. The tests below run them
//! briefly, and the targets in `fuzz/` for hours.

use model::sealed::Ciphertext;

use crate::{DataKey, RootKey};

/// 32 bytes, as text.
const ROOT: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// A blob that should be a wrapped data key or a sealed secret.
///
/// # Panics
///
/// If the blob decrypts, which is impossible without the key.
pub fn sealed(blob: &[u8]) {
    let root = RootKey::from_text(ROOT).expect("32 bytes in hexadecimal");
    for id in [0, 1] {
        assert!(DataKey::unwrap(id, blob, &root).is_err(), "an arbitrary blob must not unwrap");
    }
    if let Ok(sealed) = Ciphertext::try_from(blob.to_vec()) {
        let opened = DataKey::generate(1).open(&sealed, b"place");
        assert!(opened.is_err(), "an arbitrary blob must not decrypt");
        let _ = DataKey::required_key_id(&sealed);
    }
}

/// Parses the text as a root key file.
pub fn keys(text: &str) {
    let _ = crate::root_key::StoredRootKey::from_text(text, std::path::Path::new("."));
}

/// The text of an envelope, of a share, or of a holder's public key.
pub fn envelope(text: &str) {
    use crate::envelope::{ParsedEnvelope, PublicKey, Share};
    let _ = PublicKey::parse(text);
    if let (Ok(envelope), Ok(share)) = (ParsedEnvelope::read(text), Share::read(text)) {
        let _ = envelope.recover_password(&[share]);
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives, survives_text};
    use secrecy::SecretString;

    use super::*;

    #[test]
    fn arbitrary_blobs_do_not_decrypt() {
        // Seeds use other keys, so that no mutation can make them valid.
        let wrapped = |id| DataKey::generate(id).wrap(&RootKey::generate());
        let secret = DataKey::generate(1).seal(&SecretString::from("a secret".to_owned()), b"place").unwrap();
        survives(INPUTS / 4, vec![wrapped(0), wrapped(1), secret.as_bytes().to_vec()], sealed);
    }

    #[test]
    fn arbitrary_keys_are_parsed_or_rejected() {
        survives_text(INPUTS, &[ROOT, "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="], keys);
    }
}
