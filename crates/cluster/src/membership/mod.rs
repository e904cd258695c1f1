//! Cluster membership: bootstrapping, admission of this node at startup, membership changes, and operator requests.

pub(crate) mod admission_task;
pub(crate) mod bootstrap;
pub(crate) mod changes;
mod node_environment;
pub(crate) mod operations;
pub(crate) mod verdict;

pub(crate) use admission_task::{AdmissionEnvironment, AdmissionTask};
pub(crate) use node_environment::NodeEnvironment;
