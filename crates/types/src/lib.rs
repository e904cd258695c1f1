//! The plain types that the state machine shares with the providers. Nothing here knows the replicated state, so a
//! change to `model` rebuilds no provider.
//!
//! Most of these types are stored. docs/internals/storage.md has the rules for changing them.

pub mod added_fields;
pub mod caps;
mod enum_names;
pub mod level;
pub mod name;
pub mod observation;
pub mod permissions;
pub mod rds_host;
pub mod sealed;
pub mod store;
pub mod strategy;
pub mod target;
pub mod time;
pub mod token_text;
pub mod usage;
