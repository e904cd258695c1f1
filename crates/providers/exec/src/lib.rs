//! Targets and stores that are reached through the user's own programs.

mod program;
mod store;
mod target;

pub use store::Exec as ExecStore;
pub use target::Exec as ExecTarget;
