//! The feed: numbered events, revocations, and consumers' acknowledgements.

pub(crate) mod backlog;
pub mod blocker;
pub mod budget;
pub mod delivery;
pub mod event;
pub mod failure;
pub mod instance;
pub mod lost_instance;
mod pruned;
pub mod ranges;
pub mod receipt;
mod record;
mod replay;
pub mod rollout;
pub mod silence;
pub mod turn;
pub mod unnamed_streams;

use crate::table::group::owned_tables;

owned_tables! {
    (feed):
    /// The retained events, keyed by revision.
    pub events: event::Event;
    pub revocations: event::Revocation;
    pub instances: instance::RunningInstance;
}
