//! Exchanges a person's or a workload's proof of identity for a token, and fetches the keys that verify such proofs.

pub(crate) mod issuer;
mod key_cache;
pub mod key_reader;
pub mod key_refresh;
pub mod key_set;
pub mod login;
pub mod workload;
