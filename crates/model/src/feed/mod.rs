//! The feed: numbered events, revocations, and consumers' acknowledgements.

pub(crate) mod backlog;
pub mod budget;
pub mod delivery;
pub mod event;
pub mod failure;
pub mod instance;
pub mod lock;
pub mod ranges;
pub mod receipt;
mod revocation;
pub mod rollout;
pub mod silence;
pub mod turn;
