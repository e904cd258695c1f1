//! Schema evolution. Rows, commands and ledger statements are encoded by field position, so a new field goes last,
//! and [`AddedFields`] names the [`Level`] that may write it. Trailing fields with default values (zero, empty,
//! none) are omitted. A build therefore reads older data, and writes the same bytes as an older build until a new
//! field is used.

use serde::{Serialize, de::DeserializeOwned};

use crate::level::Level;

/// Padding for omitted fields. The defaults of a type's added fields must fit in it.
const FIRST_VALUES: [u8; 64] = [0; 64];

/// The fields that were added to a type after its first release, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddedFields(Vec<(Level, Vec<u8>)>);

impl AddedFields {
    /// Adds the next field, which may be written from level `since` on.
    #[must_use]
    pub fn with(mut self, since: u32, field: &impl Serialize) -> Self {
        self.0.push((Level(since), encode(field)));
        self
    }

    /// The lowest feature level that supports the values of these fields.
    #[must_use]
    pub fn level(&self) -> Level {
        let used = self.0.iter().filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0));
        used.map(|(since, _)| *since).max().unwrap_or_default()
    }

    fn len(&self) -> usize {
        self.0.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Trims trailing default fields from `encoded`.
    pub(crate) fn shorten(&self, encoded: &mut Vec<u8>) {
        let original_len = encoded.len().saturating_sub(self.len());
        let used = encoded[original_len..].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        encoded.truncate(original_len + used);
    }
}

/// Decodes a value written by this or an older build. Returns `None` for anything else.
pub(crate) fn read<T: DeserializeOwned>(
    encoded: &[u8],
    added_fields: impl Fn(&T) -> AddedFields,
) -> Option<T> {
    match postcard::take_from_bytes(encoded) {
        Ok((value, [])) => Some(value),
        // Fields that this build does not know.
        Ok(_) => None,
        Err(_) => {
            let padded = [encoded, &FIRST_VALUES].concat();
            let (value, rest) = postcard::take_from_bytes(&padded).ok()?;
            let original_len = (padded.len() - rest.len()).checked_sub(added_fields(&value).len())?;
            // The original fields are never omitted, so shorter input is corrupt.
            (original_len <= encoded.len() && rest.len() < FIRST_VALUES.len()).then_some(value)
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("plain data always encodes into memory")
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    /// The type as first released.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct First {
        name: String,
        size: u64,
    }

    /// After two more releases.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Third {
        name: String,
        size: u64,
        owner: String,
        ends: Option<u64>,
        parts: Vec<u16>,
        hash: [u8; 4],
    }

    fn added_fields(value: &Third) -> AddedFields {
        AddedFields::default()
            .with(2, &value.owner)
            .with(2, &value.ends)
            .with(3, &value.parts)
            .with(3, &value.hash)
    }

    fn written(value: &Third) -> Vec<u8> {
        let mut bytes = encode(value);
        added_fields(value).shorten(&mut bytes);
        bytes
    }

    fn some() -> Vec<Third> {
        let first = Third { name: "a".into(), size: 0, ..Third::default() };
        vec![
            first.clone(),
            Third { owner: "team".into(), ..first.clone() },
            Third { ends: Some(0), ..first.clone() },
            Third { parts: vec![0, 0], ..first.clone() },
            Third { hash: [1, 0, 0, 0], ..first.clone() },
            Third { owner: "o\0\0".into(), size: 300, ..first },
        ]
    }

    #[test]
    fn a_value_without_added_fields_keeps_its_original_encoding() {
        let old = First { name: "a".into(), size: 0 };
        assert_eq!(written(&some()[0]), encode(&old));
        assert_eq!(read(&encode(&old), added_fields), Some(some().remove(0)));
        assert_eq!(read::<First>(&written(&some()[0]), |_| AddedFields::default()), Some(old));
    }

    #[test]
    fn values_round_trip_and_report_their_level() {
        let levels: Vec<u32> = some().iter().map(|value| added_fields(value).level().0).collect();
        assert_eq!(levels, [1, 2, 2, 3, 3, 2]);
        for value in some() {
            assert_eq!(read(&written(&value), added_fields), Some(value));
        }
    }

    #[test]
    fn an_older_build_rejects_unknown_fields() {
        for value in &some()[1..] {
            assert_eq!(read::<First>(&written(value), |_| AddedFields::default()), None, "{value:?}");
        }
    }

    #[test]
    fn input_without_an_original_field_is_rejected() {
        let bytes = encode(&First { name: "abc".into(), size: 7 });
        for length in 0..bytes.len() {
            assert_eq!(read(&bytes[..length], added_fields), None, "{length}");
        }
    }
}
