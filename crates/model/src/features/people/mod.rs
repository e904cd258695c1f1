//! People: their sign-in accounts, their entries in a directory, and what happens when they leave.

pub mod departure;
pub mod directory;
mod findings;
mod leaver;
pub mod person;
