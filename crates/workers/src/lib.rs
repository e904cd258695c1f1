//! The steps that act on other systems through providers and stores, and the encryption of secrets.
//! [`perform_step`] runs one pending step. This crate knows nothing of Raft, the server or the model's clock, and keeps secrets
//! out of messages, errors and traces.
//!
//! A caller unseals the secrets, builds a [`StepTask`], performs it under a deadline and commits the resulting
//! [`model::process::attempt::StepOutcome`]. Every step is idempotent.

pub mod backup;
pub mod channel;
pub mod crash;
mod deadline;
pub mod envelope;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod openid;
pub mod placement;
mod recovery;
pub mod remote;
pub mod retry;
pub mod root_key;
pub mod seal;
pub mod steps;
pub mod task;
mod thread_pool;

#[cfg(test)]
use provider_registry as _;
pub use recovery::access_recovery_steps;
pub use root_key::RootKey;
pub use seal::{DataKey, Seal};
pub use steps::{
    RealTools, StepTools, check, check_stores, list_logins, list_places, list_user_databases, perform_step,
    survey_target, try_login,
};
pub use task::StepTask;
