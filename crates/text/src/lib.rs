//! Decodes text files that may have a byte-order mark or be UTF-16, fills templates, redacts secrets, and quotes
//! and truncates text.

pub mod escapes;
pub mod placeholder;
pub mod redaction;
pub mod shell;
pub mod truncate;

use std::{fs, io, path::Path};

use serde::de::DeserializeOwned;

/// A TOML error. It never quotes the offending line, which may contain a misplaced password.
#[derive(Debug, thiserror::Error)]
pub enum TomlError {
    #[error("line {line}, `{key}`: {message}")]
    AtKey { line: usize, key: String, message: String },
    #[error("line {line}: {message}")]
    AtLine { line: usize, message: String },
    #[error("{message}")]
    Unlocated { message: String },
}

pub fn read(path: &Path) -> io::Result<String> {
    decode(fs::read(path)?)
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark. For invalid UTF-8, the error names the line.
pub fn decode(bytes: Vec<u8>) -> io::Result<String> {
    let utf16 = |rest: &[u8], word: fn([u8; 2]) -> u16| {
        let (pairs, odd_byte) = rest.as_chunks::<2>();
        let words: Vec<u16> = pairs.iter().map(|pair| word(*pair)).collect();
        match String::from_utf16(&words) {
            Ok(text) if odd_byte.is_empty() => Ok(text),
            Ok(_) | Err(_) => Err(invalid("it is truncated or invalid UTF-16: save it as UTF-8")),
        }
    };
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => decode(rest.to_vec()),
        _ => String::from_utf8(bytes).map_err(|error| {
            let before = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            invalid(&format!("line {line} is not UTF-8: save it as UTF-8"))
        }),
    }
}

pub fn from_toml<T: DeserializeOwned>(text: &str) -> Result<T, TomlError> {
    toml::from_str(text).map_err(|error| {
        let message = error.message().to_owned();
        let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
            return TomlError::Unlocated { message };
        };
        let line = before.matches('\n').count() + 1;
        match before.rsplit('\n').next().unwrap_or_default().split_once('=') {
            Some((key, _)) => TomlError::AtKey { line, key: key.trim().to_owned(), message },
            None => TomlError::AtLine { line, message },
        }
    })
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_supported_encodings_decode_to_the_same_text() {
        let text = "name: žluť\r\nnext: 1\n";
        let words = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [vec![0xff, 0xfe], words(u16::to_le_bytes)].concat(),
            [vec![0xfe, 0xff], words(u16::to_be_bytes)].concat(),
        ] {
            assert_eq!(decode(saved).unwrap(), text);
        }
        assert!(decode(b"a\nb\xe9\n".to_vec()).unwrap_err().to_string().contains("line 2 is not UTF-8"));
    }

    #[test]
    fn utf16_that_ends_within_a_character_is_refused() {
        for saved in [b"\xff\xfea\0b", b"\xfe\xff\0a\0"] {
            assert!(decode(saved.to_vec()).unwrap_err().to_string().contains("truncated"));
        }
    }
}
