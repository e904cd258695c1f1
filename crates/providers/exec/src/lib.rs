//! Targets, stores and key wrappers that are reached through the user's own programs.

mod docs;
mod key_wrapper;
mod program;
mod store;
mod target;

pub use key_wrapper::CommandKeyWrapper;
pub use program::{ProgramDirectory, ProgramOutput, read_programs_param};
pub use store::Exec as ExecStore;
pub use target::Exec as ExecTarget;
