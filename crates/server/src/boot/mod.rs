//! Initializes, starts and stops a node.

mod context;
mod error;
pub mod init;
mod join;
mod key_watch;
mod listeners;
pub mod node;
mod offline_certificates;
pub mod probe_certificates;
mod root_key_files;
mod root_key_reload;
mod slim_build;
mod tools;
