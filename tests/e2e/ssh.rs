//! The `ssh` kind, with OpenSSH's server and client.

mod files;
pub mod fixture;
mod password;
mod rotation;
mod sweep;
mod takeover;
