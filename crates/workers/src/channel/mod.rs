//! Pushes events to consumers, as webhooks or security event tokens.

pub mod set;
pub mod webhook;

use model::caps;

/// Sanitizes a receiver's text for the model.
#[must_use]
pub fn sanitize_text(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let mut plain = words.collect::<Vec<_>>().join(" ");
    plain.truncate(plain.floor_char_boundary(caps::TEXT_BYTES));
    plain
}
