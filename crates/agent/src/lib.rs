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
pub mod decision;
mod delivery;
mod error;
pub mod exec;
mod fetch;
mod follow;
mod hook;
mod host;
mod installer;
mod instance;
pub mod job;
pub mod lease;
pub mod limits;
mod linked_copy;
mod mapping;
mod notify;
mod pending;
mod ports;
mod process_group;
mod render;
mod renewed_files;
pub mod secret_file;
mod sidecar;
pub mod state;
mod url;
mod value;
mod value_sink;

pub use access::{maintain_cluster_access, with_cluster_access};
pub use child::ProgramSpec;
pub use connector::Connector;
pub use delivery::follow_delivery_checks;
pub use error::{AgentError, SupervisorError};
pub use hook::is_executable;
pub use host::host_name;
pub use instance::{InstanceName, NameScope};
pub use mapping::{EnvMapping, MappingError};
pub use render::{FileFormat, render};
pub use renewed_files::RenewedFiles;
pub use sidecar::Agent;
pub use value::{CredentialValue, FieldError, env_variable_name};
