//! Runs the store conformance suite against every kind of store. Third-party clients play the consumers that read a secret and
//! the other writers that change it.

pub mod exam;
mod exec;
mod kubernetes;
pub mod other_writer;
pub mod partial_login;
mod vault;
mod vault_kv1;
