//! Undoes the encodings in which a value may appear. Each decoder returns `None` if there is nothing to decode.

use std::{borrow::Cow, str::Chars};

use base64::{Engine as _, engine::general_purpose};
use zeroize::Zeroizing;

pub(crate) type SecretText = Zeroizing<String>;

/// How much of a file is inspected to recognise UTF-16 without a byte order mark.
const SAMPLE_BYTES: usize = 512;

/// Whether the bytes start like a gzip, zip, zstd, xz or bzip2 file.
pub(crate) fn is_compressed(bytes: &[u8]) -> bool {
    let signatures: [&[u8]; 5] =
        [b"\x1f\x8b", b"PK\x03\x04", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh91AY&SY"];
    signatures.iter().any(|signature| bytes.starts_with(signature))
}

/// Reads UTF-8 or UTF-16. A byte that is not valid UTF-8 is read as Latin-1.
pub(crate) fn file_text(bytes: &[u8]) -> SecretText {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().copied().map(unit);
        Zeroizing::new(char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect())
    };
    let sample = bytes[..bytes.len().min(SAMPLE_BYTES)].as_chunks::<2>().0;
    let has_zeros_at = |high: usize| {
        sample.iter().filter(|pair| pair[high] == 0 && pair[1 - high] != 0).count() * 2 > sample.len()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ if has_zeros_at(1) => utf16(bytes, u16::from_le_bytes),
        _ if has_zeros_at(0) => utf16(bytes, u16::from_be_bytes),
        _ => {
            let mut text = Zeroizing::new(String::with_capacity(bytes.len()));
            for chunk in bytes.utf8_chunks() {
                text.push_str(chunk.valid());
                text.extend(chunk.invalid().iter().copied().map(char::from));
            }
            text
        }
    }
}

/// Decodes base64 in either alphabet, if the result is text.
pub(crate) fn base64_text(text: &str) -> Option<SecretText> {
    let engine = match text.contains('-') || text.contains('_') {
        true => &general_purpose::URL_SAFE_NO_PAD,
        false => &general_purpose::STANDARD_NO_PAD,
    };
    String::from_utf8(engine.decode(text.trim_end_matches('=')).ok()?).ok().map(Zeroizing::new)
}

pub(crate) fn percent_escapes(text: &str) -> Option<SecretText> {
    if !text.contains('%') {
        return None;
    }
    match percent_encoding::percent_decode_str(text).decode_utf8_lossy() {
        Cow::Owned(decoded) => Some(Zeroizing::new(decoded)),
        Cow::Borrowed(_) => None,
    }
}

/// Decodes the escapes of JSON, shells and properties files. The text may be any fragment of such a file.
pub(crate) fn backslash_escapes(text: &str) -> Option<SecretText> {
    if !text.contains('\\') {
        return None;
    }
    let mut decoded = Zeroizing::new(String::with_capacity(text.len()));
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        decoded.push(match (c == '\\').then(|| chars.next()).flatten() {
            None => c,
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('u') => unicode_escape(&mut chars).unwrap_or('u'),
            Some(escaped) => escaped,
        });
    }
    Some(decoded)
}

/// Consumes what follows `\u`: four digits, and the second half of a surrogate pair.
fn unicode_escape(chars: &mut Chars<'_>) -> Option<char> {
    let rest = chars.as_str();
    let units = [0..4, 6..10].into_iter().map_while(|digits| u16::from_str_radix(rest.get(digits)?, 16).ok());
    let decoded = char::decode_utf16(units).next()?.ok()?;
    *chars = rest.get(decoded.len_utf16() * 6 - 2..)?.chars();
    Some(decoded)
}

/// Decodes the entities of XML, and the doubled quotes of SQL and YAML.
pub(crate) fn markup_escapes(text: &str) -> Option<SecretText> {
    const ESCAPES: [(&str, &str); 6] =
        [("''", "'"), ("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    if !text.contains('&') && !text.contains('\'') {
        return None;
    }
    let replace = |text: SecretText, (from, to): &(&str, &str)| Zeroizing::new(text.replace(from, to));
    Some(ESCAPES.iter().fold(Zeroizing::new(text.to_owned()), replace)).filter(|decoded| **decoded != text)
}

/// Removes terminal colour codes, and the zero bytes of UTF-16 that was appended to a file in another encoding.
pub(crate) fn control_codes(text: &str) -> Option<SecretText> {
    if !text.contains('\x1b') && !text.contains('\0') {
        return None;
    }
    let mut in_code = false;
    let visible = text.chars().filter(|c| {
        let is_hidden = in_code || *c == '\x1b';
        in_code = is_hidden && !c.is_ascii_alphabetic();
        !is_hidden && *c != '\0'
    });
    Some(Zeroizing::new(visible.collect()))
}
