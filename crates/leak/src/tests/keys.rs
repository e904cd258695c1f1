//! Private keys in logs. The suite `leaks` converts them with OpenSSL and OpenSSH.

use aws_lc_rs::{
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyBin, EcPrivateKeyRfc5915Der, Pkcs8V1Der},
    rsa,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair},
};

use super::*;

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}-----END {label}-----\n", wrapped(der, 64))
}

#[track_caller]
fn assert_key_is_found(input: impl AsRef<[u8]>, stored: &str) {
    let (report, text) = (parse(&input).unwrap(), String::from_utf8_lossy(input.as_ref()));
    let [expected] = private_key_digests(stored)[..] else { panic!("not one key: {stored}") };
    let index =
        report.digests().iter().position(|found| *found == expected).unwrap_or_else(|| panic!("{text}"));
    assert_eq!(report.scrubber([index]).warnings(), [""; 0], "{text}");
    assert!(warnings(&report).contains("matches nothing"), "{text}");
}

#[test]
fn a_key_is_found_in_any_surroundings_and_is_a_warning_until_it_matches() {
    let rsa: Pkcs8V1Der<'_> = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap().as_der().unwrap();
    let ecdsa = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap().to_pkcs8v1().unwrap();
    let ed25519 = Ed25519KeyPair::generate().unwrap().to_pkcs8v1().unwrap();
    for der in [rsa.as_ref(), ecdsa.as_ref(), ed25519.as_ref()] {
        let stored = pem("PRIVATE KEY", der);
        for frame in LINE_FRAMES {
            assert_key_is_found(framed(&stored, frame), &stored);
        }
        let nested = json!({"body": json!({"key": stored}).to_string()}).to_string();
        for text in [
            nested,
            percent_encode(&stored),
            stored.replace('\n', ""),
            wrapped(&stored, 76),
            hex::encode(der),
        ] {
            assert_key_is_found(text, &stored);
        }
        assert_key_is_found(der, &stored);
    }
}

#[test]
fn a_key_is_the_same_as_sec_1_and_as_a_jwk() {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let stored = pem("PRIVATE KEY", pair.to_pkcs8v1().unwrap().as_ref());
    let sec1: EcPrivateKeyRfc5915Der<'_> = pair.private_key().as_der().unwrap();
    assert_key_is_found(pem("EC PRIVATE KEY", sec1.as_ref()), &stored);
    let scalar: EcPrivateKeyBin<'_> = pair.private_key().as_be_bytes().unwrap();
    let jwk = json!({"kty": "EC", "crv": "P-256", "d": URL_SAFE_NO_PAD.encode(scalar.as_ref())});
    for text in [format!("{jwk:#}"), json!({"jwk": jwk.to_string()}).to_string()] {
        assert_key_is_found(text, &stored);
    }
}

#[test]
fn an_encrypted_key_is_a_warning_but_a_mention_of_the_header_is_not() {
    let noise = [digest("a"), digest("b"), digest("c")].concat();
    assert!(warnings(&parse(pem("ENCRYPTED PRIVATE KEY", &noise)).unwrap()).contains("encrypted"));
    for text in [pem("CERTIFICATE", &noise), "if pem.contains(\"-----BEGIN PRIVATE KEY-----\") {}\n".into()] {
        assert_eq!(warnings(&parse(text).unwrap()), "");
    }
}
