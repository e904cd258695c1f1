//! The replicated state machine of Revolve. It holds every fact and decides every transition. It uses no clock,
//! randomness or IO, and sees only sealed secrets.
//!
//! The core is every module but [`features`].
//!
//! [`State::apply`] takes a [`command::StampedCommand`] and returns an [`outcome::CommandOutcome`]. Time is an argument:
//! the leader stamps commands and proposes [`command::Tick`] at [`State::next_due`].

pub mod access;
pub mod audit;
pub mod cluster;
pub mod command;
pub mod evidence;
pub mod features;
pub mod feed;
pub mod finding;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod ledger;
pub mod level;
#[doc(hidden)]
pub mod mutations;
pub mod outcome;
pub mod process;
pub mod refusal;
pub mod resource;
pub mod restore;
pub mod retention;
pub mod table;
pub mod timing;

mod actor;
mod apply;
pub mod history;
mod index;
mod load;
mod state;
mod stored;
mod view;

pub use actor::Actor;
pub use index::ReviewSubject;
pub use load::{StateLoader, StatePart};
pub use process::{StepProgress, WorkItem};
pub use restore::{ReplaySummary, RestoreParams};
pub use state::{State, StateCounters};
pub use types::{caps, enum_names, name, sealed, time, token_text};
