//! The format of feature levels 1 to 3: fields by position, in postcard. It is frozen.
//!
//! Levels 2 and 3 appended fields to rows and commands. Trailing zero bytes of those fields are omitted, so a value
//! that uses none of them has the bytes that level 1 wrote.

use std::any::Any;

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    level::Level,
    state::appended_fields::{appended_fields, appended_len},
};

/// Stands in for omitted bytes. The appended fields of any type fit in it at their defaults.
const PADDING: [u8; 64] = [0; 64];

/// Returns `None` if the value uses a field that this format cannot hold.
pub(super) fn encode<T: Serialize + Any>(value: &T) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(256);
    postcard::to_extend(value, &mut bytes).ok()?;
    let original_len = bytes.len().saturating_sub(appended_len(value));
    let used = bytes[original_len..].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(original_len + used);
    Some(bytes)
}

pub(super) fn decode<T: DeserializeOwned + Any>(bytes: &[u8]) -> Option<T> {
    // Most values omit bytes, so an attempt without the padding would usually fail at the very end.
    let padded = [bytes, &PADDING].concat();
    let (value, rest): (T, _) = postcard::take_from_bytes(&padded).ok()?;
    let omits_nothing = rest.len() == PADDING.len();
    if omits_nothing {
        return Some(value);
    }
    let original_len = (padded.len() - rest.len()).checked_sub(appended_len(&value))?;
    // The input is corrupt if it ends within the original fields, which are never omitted, or if bytes are left over.
    (original_len <= bytes.len() && rest.len() < PADDING.len()).then_some(value)
}

/// The level that the value's appended fields need, or `None` if this format cannot hold the value.
pub(super) fn required_level<T: Serialize + Any>(value: &T) -> Option<Level> {
    postcard::serialized_size(value).ok()?;
    let used = appended_fields(value).into_iter().filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0));
    Some(used.map(|(level, _)| level).max().unwrap_or_default())
}
