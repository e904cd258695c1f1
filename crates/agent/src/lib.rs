//! Delivers credentials to applications: [`Agent`] as a sidecar, [`exec`] and [`lease`] as a wrapper. They acknowledge
//! a value only once it is in use. Secrets never go into logs, arguments or world-readable files.
//!
//! The crate reaches the cluster through the SDK alone. The caller provides the connection as a [`Connector`].

mod access;
pub mod certificates;
mod child;
mod clock;
pub mod config;
mod connector;
mod error;
pub mod exec;
mod fetch;
mod follow;
mod host;
mod installer;
pub mod job;
pub mod lease;
pub mod limits;
mod mapping;
mod notify;
mod pending;
mod process_group;
mod program;
mod render;
mod sidecar;
pub mod state;
mod url;
mod value;
mod value_sink;
pub mod write;

pub use access::keep_access;
pub use child::Program;
pub use connector::Connector;
pub use error::{AgentError, SupervisorError};
pub use host::host_name;
pub use mapping::EnvMapping;
pub use program::is_executable;
pub use render::{Format, render};
pub use sidecar::Agent;
pub use value::{Value, variable};
