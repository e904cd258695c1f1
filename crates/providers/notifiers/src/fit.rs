//! Cuts messages to what a service takes.

use provider_sdk::notify::Message;

/// Notes beyond this many are only counted, however much room there is.
const SHOWN: usize = 20;

/// Renders as many of the first notes as fit into `bytes`, and at least one. `render` gets their number.
pub(super) fn most<T: ToString>(message: &Message, bytes: usize, render: impl Fn(usize) -> T) -> T {
    let mut all = (2..=message.notes.len().min(SHOWN)).rev().map(&render);
    all.find(|it| it.to_string().len() <= bytes).unwrap_or_else(|| render(message.notes.len().min(1)))
}

#[cfg(test)]
mod tests;
