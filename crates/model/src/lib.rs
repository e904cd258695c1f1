//! The replicated state machine of Revolve. It holds every fact and decides every transition. It uses no clock,
//! randomness or IO, and sees only sealed secrets.
//!
//! The state consists of parts. Each owns its tables: it alone can write them, and offers named methods to the others. Any
//! part may read any table of the core, but it changes only the parts that come before it in this list:
//!
//! 1. [`finding`]: the recorded findings
//! 2. [`audit`] and [`history`]: the audit log, and how much of it is archived
//! 3. [`resource`]: what users declare, and the versions of credentials
//! 4. [`access`]: tokens, client certificates and workers
//! 5. [`feed`]: events, receipts and rollouts
//! 6. [`process::grant`]: temporary logins
//! 7. the rest of [`process`], and [`evidence`]: rotations and their steps
//! 8. `revocation`: revocations and locks
//! 9. [`cluster`]: nodes and keys
//! 10. [`restore`], [`ledger`] and [`retention`]: restores and pruning
//! 11. [`features`]: everything that is not the core
//! 12. `engine`: applies a command, and writes its audit record and ledger entries
//!
//! Where a later part must respond to a change, the earlier one announces an event in `hooks.rs`.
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
pub mod note;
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
mod engine;
pub mod history;
mod hooks;
mod index;
mod load;
mod revocation;
mod state;
mod stored;
#[cfg(test)]
mod structure_tests;
mod view;

pub use actor::Actor;
pub use index::ReviewSubject;
pub use load::{StateLoader, StatePart};
pub use process::{StepProgress, WorkItem};
pub use restore::{ReplaySummary, RestoreParams};
pub use state::{State, StateCounters};
pub use types::{caps, enum_names, name, sealed, time, token_text};
