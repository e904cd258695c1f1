//! The `ssh` kind, with OpenSSH's server and client.

mod files;
mod fixture;
mod rotation;
mod takeover;
