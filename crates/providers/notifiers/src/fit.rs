//! Shortens messages to fit a service's size limit.

use provider_sdk::notify::NotificationMessage;

/// Maximum number of notes that a message shows, whatever its size. The rest are only counted.
const MAX_SHOWN_NOTES: usize = 20;

/// Renders as many leading notes as fit into `max_bytes`, and at least one. `render` receives the number of notes.
pub(super) fn render_within<T: ToString>(
    message: &NotificationMessage,
    max_bytes: usize,
    render: impl Fn(usize) -> T,
) -> T {
    let mut candidates = (2..=message.notes.len().min(MAX_SHOWN_NOTES)).rev().map(&render);
    candidates
        .find(|rendered| rendered.to_string().len() <= max_bytes)
        .unwrap_or_else(|| render(message.notes.len().min(1)))
}

#[cfg(test)]
mod tests;
