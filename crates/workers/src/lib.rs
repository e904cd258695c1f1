//! Everything that acts on other systems: providers change credentials at targets, stores hold current values, and
//! [`perform`] runs one pending step. This crate knows nothing of Raft, the server or the model's clock, and keeps secrets
//! out of messages, errors and traces.
//!
//! A caller unseals the secrets, builds a [`Task`], performs it under a deadline and commits the resulting
//! [`model::process::attempt::StepOutcome`]. Every step is idempotent.

#[cfg(feature = "aws")]
mod aws;
pub mod backup;
pub mod bundle;
pub mod channel;
pub mod crash;
mod deadline;
pub mod demo;
pub mod envelope;
#[expect(clippy::wildcard_enum_match_arm, reason = "every outcome but the wanted one is reported")]
pub mod exam;
mod fault;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod http;
pub mod notify;
pub mod openid;
pub mod outbound;
pub mod params;
mod program;
pub mod remote;
pub mod retry;
pub mod root_key;
pub mod seal;
pub mod secret;
pub mod steps;
pub mod store;
pub mod target;
pub mod task;
mod thread_pool;

pub use fault::{Effect, Fault};
pub use root_key::RootKey;
pub use seal::{DataKey, Seal};
pub use secret::{Login, Material, Password};
pub use steps::{
    RealTools, Tools, check, list_logins, list_places, look_at_stores, perform, survey, try_login,
};
pub use task::Task;
