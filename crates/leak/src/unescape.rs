//! Undoes character encodings and escapes. Each decoder returns `None` if there is nothing to decode.
//!
//! A password may itself look like an escape, so each kind of escape is undone separately, in every order.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use provider_sdk::findable::PREFIX;
use text::escapes::{append_unescaped, hex_bytes};
use zeroize::{Zeroize as _, Zeroizing};

use crate::search::TOKEN_PREFIX;

pub(crate) type SecretText = Zeroizing<String>;

/// How much of a file is inspected to recognize UTF-16 without a byte order mark.
const SAMPLE_BYTES: usize = 512;
const MIN_APPENDED_ASCII_BYTES: usize = 12;

/// The escapes of forms, SQL, YAML, CSV, Compose, ODBC, INI files and XML that stand for one fixed text.
const REPLACEMENTS: [(&str, &str); 7] =
    [("+", " "), ("''", "'"), ("\"\"", "\""), ("$$", "$"), ("}}", "}"), ("%%", "%"), ("]]><![CDATA[", "")];

/// Returns the *readings* of a text, which are the results of all sequences of decoders. Stops after more than `limit`.
pub(crate) fn all_readings(text: &str, limit: usize) -> Vec<SecretText> {
    let (mut readings, mut hashes) = (Vec::<SecretText>::new(), Vec::new());
    let mut found = direct_readings(text);
    for next in 0.. {
        for reading in found {
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(reading.as_str());
            if hashes.iter().zip(&readings).any(|(known, other)| *known == hash && *other == reading) {
                erase(reading);
            } else {
                hashes.push(hash);
                readings.push(reading);
            }
        }
        match readings.get(next) {
            Some(reading) if readings.len() <= limit => found = direct_readings(reading),
            Some(_) | None => break,
        }
    }
    readings
}

/// Zeroizes the text, as dropping it would. This is faster in a debug build, which optimises only the generic code that
/// is compiled into this crate.
pub(crate) fn erase(mut text: SecretText) {
    std::mem::take(&mut *text).into_bytes().zeroize();
}

/// The result of each decoder that changes the text.
pub(crate) fn direct_readings(text: &str) -> Vec<SecretText> {
    // One pass over the text saves a search for each kind of escape that it cannot have.
    let mut occurs = [false; 256];
    text.bytes().for_each(|byte| occurs[usize::from(byte)] = true);
    let may_contain = |part: &str| part.bytes().all(|byte| occurs[usize::from(byte)]);
    let replaced = REPLACEMENTS.iter().filter(|(from, _)| may_contain(from) && text.contains(from));
    let replaced = replaced.map(|(from, to)| Zeroizing::new(text.replace(from, to)));
    let decoded = [
        may_contain("\\").then(|| decode_escapes(text, '\\', append_backslash_escape)),
        may_contain("%").then(|| decode_escapes(text, '%', append_unescaped)),
        may_contain("&").then(|| decode_escapes(text, '&', append_unescaped)),
        may_contain("`").then(|| decode_escapes(text, '`', append_powershell_escape)),
        may_contain("\x1b").then(|| without_colours(text)),
        // UTF-16 that was appended to a file in another encoding.
        may_contain("\0").then(|| decode_escapes(text, '\0', |_, _| Some(1))),
    ];
    decoded.into_iter().filter_map(Option::flatten).chain(replaced).chain(shell_readings(text)).collect()
}

/// Joins a shell's word that changes its kind of quotes in the middle. The line may start inside either kind.
fn shell_readings(text: &str) -> impl Iterator<Item = SecretText> {
    let junctions = ["'\"", "\"'", "'\\", "\\'", "'^", "'$", "'!", "'*"];
    let changes_quotes = text.contains('\'') && junctions.iter().any(|junction| text.contains(junction));
    let initial_quotes = if changes_quotes { vec![None, Some('\''), Some('"')] } else { Vec::new() };
    initial_quotes.into_iter().map(|mut open| {
        let (mut word, mut chars) =
            (Zeroizing::new(String::with_capacity(text.len())), text.chars().peekable());
        while let Some(c) = chars.next() {
            match (open, c) {
                (None, '\'' | '"') => open = Some(c),
                (Some(quote), _) if c == quote => open = None,
                (None, '\\') => word.extend(chars.next()),
                (Some('"'), '\\') => word.push(chars.next_if(|next| "\\\"$`".contains(*next)).unwrap_or(c)),
                _ => word.push(c),
            }
        }
        word
    })
}

/// Joins two lines if the first ends with a backslash or at a terminal's edge, or if YAML may have folded them.
pub(crate) fn unfolded(first: &str, second: &str) -> Option<SecretText> {
    const MIN_FOLDED_COLUMNS: usize = 60;
    const MAX_JOINED_BYTES: usize = 1024;
    let (first, unindented) = (first.trim_end_matches('\r'), second.trim_start_matches(' '));
    let next_word = || unindented.find(' ').unwrap_or(unindented.len());
    let (first, space, rest) = if let Some(first) = first.strip_suffix('\\') {
        (first, "", unindented)
    } else if first.ends_with("  ") && second.starts_with("  ") {
        // A padded column was wrapped between two words.
        (first.trim_end(), " ", unindented)
    } else if let Some(rest) = continuation_of_cut_line(first, second) {
        (first, "", rest)
    } else if unindented.len() < second.len() && first.len() + next_word() >= MIN_FOLDED_COLUMNS {
        (first, " ", unindented)
    } else {
        return None;
    };
    let first = &first[first.floor_char_boundary(first.len().saturating_sub(MAX_JOINED_BYTES))..];
    Some(Zeroizing::new([first, space, &rest[..rest.floor_char_boundary(MAX_JOINED_BYTES)]].concat()))
}

/// Returns `second` without the prefix of a log, if `first` ends at a usual width or within a generated value.
fn continuation_of_cut_line<'a>(first: &str, second: &'a str) -> Option<&'a str> {
    const TERMINAL_COLUMNS: [usize; 6] = [72, 79, 80, 100, 120, 132];
    let shared_bytes = shared_words_length(first, second);
    let mut prefixes = TERMINAL_COLUMNS.iter().filter_map(|columns| first.len().checked_sub(*columns));
    let prefix =
        prefixes.find(|end| *end <= shared_bytes && (*end == 0 || first.as_bytes()[end - 1] == b' '));
    let last_word = first.rsplit(' ').next().unwrap_or_default();
    let is_in_value = [PREFIX, TOKEN_PREFIX].iter().any(|prefix| last_word.contains(prefix));
    second.get(prefix.or(is_in_value.then_some(shared_bytes))?..)
}

/// The length of the words that start both lines, and differ only in their digits.
pub(crate) fn shared_words_length(first: &str, second: &str) -> usize {
    let is_alike = |(a, b): &(u8, u8)| a == b || (a.is_ascii_digit() && b.is_ascii_digit());
    let alike_bytes = first.bytes().zip(second.bytes()).take_while(is_alike).count();
    first.as_bytes()[..alike_bytes].iter().rposition(|byte| *byte == b' ').map_or(0, |it| it + 1)
}

pub(crate) fn is_quoted_printable(text: &str) -> bool {
    ["=3D", "quoted-printable", "Quoted-Printable", "QUOTED-PRINTABLE"].iter().any(|mark| text.contains(mark))
}

/// Decodes the body of an e-mail. Other text has too many `=` that only look like escapes.
pub(crate) fn quoted_printable(text: &str) -> Option<SecretText> {
    if !is_quoted_printable(text) {
        return None;
    }
    decode_escapes(text, '=', |escape, decoded| match escape {
        [_, b'\n', ..] => Some(2),
        [_, b'\r', b'\n', ..] => Some(3),
        _ => {
            decoded.extend(hex_bytes::<1>(&escape[1..])?);
            Some(3)
        }
    })
}

/// Overwrites a terminal's colour codes with spaces, so that all other bytes keep their positions.
pub(crate) fn blank_colour_codes(text: &mut [u8]) {
    if !text.contains(&0x1b) {
        return;
    }
    for start in 0..text.len() {
        if let Some(length) = colour_code_length(&text[start..]) {
            text[start..start + length].fill(b' ');
        }
    }
}

pub(crate) fn without_colours(text: &str) -> Option<SecretText> {
    decode_escapes(text, '\x1b', |code, _| colour_code_length(code))
}

fn colour_code_length(text: &[u8]) -> Option<usize> {
    let parameters = text.strip_prefix(b"\x1b[")?;
    Some(3 + parameters.iter().take(64).position(u8::is_ascii_alphabetic)?)
}

/// `append` decodes the escape at the start of its input and returns the escape's length, if there is one.
fn decode_escapes(
    text: &str,
    marker: char,
    append: impl Fn(&[u8], &mut Vec<u8>) -> Option<usize>,
) -> Option<SecretText> {
    let first = text.find(marker)?;
    let (mut decoded, mut rest) = (Zeroizing::new(Vec::with_capacity(text.len())), &text.as_bytes()[first..]);
    decoded.extend(&text.as_bytes()[..first]);
    while let Some(&byte) = rest.first() {
        let length = append(rest, &mut decoded);
        decoded.extend(length.is_none().then_some(byte));
        rest = &rest[length.unwrap_or(1)..];
        let plain_bytes = rest.iter().take_while(|byte| char::from(**byte) != marker).count();
        decoded.extend_from_slice(&rest[..plain_bytes]);
        rest = &rest[plain_bytes..];
    }
    (decoded.len() < text.len()).then(|| match String::from_utf8(std::mem::take(&mut decoded)) {
        Ok(decoded) => Zeroizing::new(decoded),
        Err(error) => utf8_or_latin1(&Zeroizing::new(error.into_bytes())),
    })
}

/// The escapes of JSON, shells, properties files and the string literals of common languages.
fn append_backslash_escape(escape: &[u8], decoded: &mut Vec<u8>) -> Option<usize> {
    let number = |digits: &[u8], radix| u32::from_str_radix(str::from_utf8(digits).ok()?, radix).ok();
    let mut append_char = |digits: &[u8], syntax_bytes: usize| {
        decoded.extend(char::from_u32(number(digits, 16)?)?.encode_utf8(&mut [0; 4]).bytes());
        Some(digits.len() + syntax_bytes)
    };
    let length = match &escape[1..] {
        [b'U', digits @ ..] => append_char(digits.get(..8).unwrap_or_default(), 2),
        [b'u', b'{', digits @ ..] => {
            append_char(&digits[..digits.iter().take(7).position(|byte| *byte == b'}').unwrap_or(0)], 4)
        }
        [b'0'..=b'3', b'0'..=b'7', b'0'..=b'7', ..] => {
            decoded.push(number(&escape[1..4], 8)?.try_into().ok()?);
            Some(4)
        }
        _ => append_unescaped(escape, decoded),
    };
    length.or_else(|| {
        decoded.push(*escape.get(1)?);
        Some(2)
    })
}

fn append_powershell_escape(escape: &[u8], decoded: &mut Vec<u8>) -> Option<usize> {
    decoded.push(*escape.get(1).filter(|byte| b"`$\"".contains(byte))?);
    Some(2)
}

/// Calls `read` with the text of a file in UTF-8, UTF-16 or Latin-1.
pub(crate) fn with_file_text<T>(bytes: &[u8], read: impl FnOnce(&str) -> T) -> T {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| -> SecretText {
        let units = bytes.as_chunks().0.iter().copied().map(unit);
        let chars = char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER));
        // Another program may have appended ASCII, which has no zeros between its characters.
        let ascii = bytes
            .split(|byte| !matches!(byte, b' '..=b'~'))
            .filter(|run| run.len() >= MIN_APPENDED_ASCII_BYTES);
        Zeroizing::new(
            chars.chain(ascii.flat_map(|run| b"\n".iter().chain(run)).copied().map(char::from)).collect(),
        )
    };
    let sample = bytes[..bytes.len().min(SAMPLE_BYTES)].as_chunks::<2>().0;
    let mostly_has_zero_at = |high: usize| {
        sample.iter().filter(|pair| pair[high] == 0 && pair[1 - high] != 0).count() * 2 > sample.len()
    };
    match (bytes, str::from_utf8(bytes)) {
        ([0xff, 0xfe, rest @ ..], _) => read(&utf16(rest, u16::from_le_bytes)),
        ([0xfe, 0xff, rest @ ..], _) => read(&utf16(rest, u16::from_be_bytes)),
        _ if mostly_has_zero_at(1) => read(&utf16(bytes, u16::from_le_bytes)),
        _ if mostly_has_zero_at(0) => read(&utf16(bytes, u16::from_be_bytes)),
        (_, Ok(text)) => read(text.trim_start_matches('\u{feff}')),
        (_, Err(_)) => read(utf8_or_latin1(bytes).trim_start_matches('\u{feff}')),
    }
}

pub(crate) fn utf8_or_latin1(bytes: &[u8]) -> SecretText {
    let invalid_bytes: usize = bytes.utf8_chunks().map(|chunk| chunk.invalid().len()).sum();
    let mut text = Zeroizing::new(String::with_capacity(bytes.len() + invalid_bytes));
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(char::from));
    }
    text
}
