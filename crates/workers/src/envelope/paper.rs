//! Encodes bytes as lines that a person can type back: `PART.LINE`, groups of Crockford's base 32, and a line checksum.
//! Case, spacing, line ends and the order of lines do not matter.

use std::{collections::BTreeMap, sync::LazyLock};

use data_encoding::{Encoding, Specification};
use serde::{Serialize, de::DeserializeOwned};
use zeroize::Zeroizing;

use super::{EnvelopeError, digest, invalid};

/// With its checksum, a full line has ten groups.
const LINE_BYTES: usize = 22;
const CHECK_BYTES: usize = 3;
const GROUP_CHARS: usize = 4;

static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut base32 = Specification::new();
    base32.symbols.push_str("0123456789abcdefghjkmnpqrstvwxyz");
    base32.encoding().expect("these are 32 different symbols")
});

/// The lines of a text, by part and number.
pub(super) struct Page(BTreeMap<u8, BTreeMap<u16, Zeroizing<Vec<u8>>>>);

pub(super) fn comment(text: &str) -> String {
    format!("# {}\n", text.replace(char::is_control, " "))
}

pub(super) fn encode(value: &impl Serialize) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(postcard::to_vec(value).expect("plain data always encodes into memory"))
}

pub(super) fn write(part: u8, value: &impl Serialize) -> String {
    let mut text = String::new();
    for (number, bytes) in (1..).zip(encode(value).chunks(LINE_BYTES)) {
        text += &label(part, number);
        let symbols = BASE32.encode(&[bytes, &checksum(part, number, bytes)].concat());
        for (index, symbol) in symbols.chars().enumerate() {
            text.extend((index % GROUP_CHARS == 0).then_some(' ').into_iter().chain([symbol]));
        }
        text.push('\n');
    }
    text
}

pub(super) fn label(part: u8, number: u16) -> String {
    format!("{part}.{number:02}")
}

fn checksum(part: u8, number: u16, bytes: &[u8]) -> [u8; CHECK_BYTES] {
    let hash = digest(&[&[part], &number.to_be_bytes(), bytes]);
    std::array::from_fn(|index| hash[index])
}

impl Page {
    pub(super) fn read(text: &str) -> Result<Self, EnvelopeError> {
        let mut page = Self(BTreeMap::new());
        for (line, typed) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
            if typed.is_empty() || typed.starts_with('#') {
                continue;
            }
            // Crockford's base 32 reads these letters as the digits that they resemble.
            let typed = Zeroizing::new(typed.to_lowercase().replace('o', "0").replace(['i', 'l'], "1"));
            let mut words = typed.split_whitespace();
            let position = words.next().and_then(|label| label.split_once('.'));
            let position =
                position.and_then(|(part, number)| Some((part.parse().ok()?, number.parse().ok()?)));
            let Some((part, number)) = position else {
                return Err(invalid(format!(
                    "line {line} of the file does not begin with a number like `0.01`"
                )));
            };
            let bytes = decode_line(part, number, &Zeroizing::new(words.collect::<String>()))
                .ok_or_else(|| EnvelopeError::Typo { line, label: label(part, number) })?;
            if page.0.entry(part).or_default().insert(number, bytes.clone()).is_some_and(|old| old != bytes) {
                return Err(EnvelopeError::Mixed(label(part, number)));
            }
        }
        Ok(page)
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = u8> {
        self.0.keys().copied()
    }

    /// Decodes the value in a part. If the part is incomplete, the error names the first missing line.
    pub(super) fn part<T: DeserializeOwned>(&self, part: u8) -> Result<T, EnvelopeError> {
        let (mut bytes, mut next) = (Zeroizing::new(Vec::new()), 1_u16);
        while next < u16::MAX
            && let Some(line) = self.0.get(&part).and_then(|lines| lines.get(&next))
        {
            bytes.extend_from_slice(line);
            next += 1;
        }
        postcard::from_bytes(&bytes).map_err(|error| {
            if matches!(error, postcard::DeserializerError::Decode(postcard::DecodeError::Pop(_))) {
                return EnvelopeError::Missing(label(part, next));
            }
            invalid(format!("the lines of part {part} do not belong together"))
        })
    }
}

fn decode_line(part: u8, number: u16, symbols: &str) -> Option<Zeroizing<Vec<u8>>> {
    let decoded = Zeroizing::new(BASE32.decode(symbols.as_bytes()).ok()?);
    let (bytes, check) = decoded.split_last_chunk()?;
    (*check == checksum(part, number, bytes)).then(|| Zeroizing::new(bytes.to_vec()))
}
