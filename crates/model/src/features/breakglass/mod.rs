//! Break-glass: emergency access for people, with an approval and a review, or sealed in an envelope.

mod commands;
pub mod envelope;
mod findings;
mod scheduled;
mod unapproved;

pub use commands::*;
