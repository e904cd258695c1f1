//! The end-to-end tests of `cargo xtask test`: real clusters with the demo target, and no other server or tool.

mod audit_stream;
mod break_glass;
mod contributing;
mod exec;
mod export;
mod fingerprints;
mod key_commands;
mod key_delivery;
mod leak_api;
mod leak_cli;
mod leak_endpoints;
mod own_recipes;
mod readme;
mod reference;
mod revocation;
mod rotation;
mod signing_keys;
mod verbs;
mod workload_login;
