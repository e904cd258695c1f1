//! The prefix by which a refusal of `Apply` names one resource of the request. Its form is part of the API.

/// Returns `resources[INDEX]`.
#[must_use]
pub fn prefix(index: usize) -> String {
    format!("resources[{index}]")
}

/// Returns the [`prefix`] with the resource's kind and name. A colon and the reason follow it in a refusal.
#[must_use]
pub fn named_prefix(index: usize, kind: &str, name: &str) -> String {
    format!("{} ({kind} `{name}`)", prefix(index))
}

/// Returns the reason of a message that starts with a [`named_prefix`].
#[must_use]
pub fn strip_named_prefix(message: &str) -> Option<&str> {
    Some(split(message)?.1.split_once("): ")?.1)
}

/// Splits a message that starts with a [`prefix`] into the index and the rest.
#[must_use]
pub fn split(message: &str) -> Option<(usize, &str)> {
    let (index, rest) = message.strip_prefix("resources[")?.split_once(']')?;
    Some((index.parse().ok()?, rest.trim_start()))
}
