//! The prefix by which a refusal of `Apply` names one resource of the request. Its form is part of the API.

/// Returns `resources[INDEX]`.
#[must_use]
pub fn prefix(index: usize) -> String {
    format!("resources[{index}]")
}

/// Splits a message that starts with a [`prefix`] into the index and the rest.
#[must_use]
pub fn split(message: &str) -> Option<(usize, &str)> {
    let (index, rest) = message.strip_prefix("resources[")?.split_once(']')?;
    Some((index.parse().ok()?, rest.trim_start()))
}
