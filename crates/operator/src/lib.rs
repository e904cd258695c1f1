//! The Kubernetes operator. It delivers credentials to workloads through Secrets, acknowledges a version once no pod
//! has an older one, and declares Revolve's resources from custom resources.
//!
//! It reaches Revolve through the SDK alone, and stores nothing of its own: its decisions follow from what Kubernetes
//! and Revolve hold, so another replica can take over at any point.

mod access;
mod binding;
mod clock;
mod context;
mod controllers;
mod error;
mod metrics;
pub mod process;
mod resources;
mod status;

pub use context::{OperatorContext, OperatorSettings};
pub use controllers::{definitions, run_controllers};
