//! Access control: tokens, client certificates, scopes, remote workers and policy decisions.

pub mod certificate;
pub mod decision;
pub mod departure;
pub mod directory;
mod leaver;
pub mod origin;
pub mod person;
mod record;
mod repeated_reads;
pub mod renewal;
mod role;
pub mod scope;
pub mod token;
pub mod worker;

pub use record::*;
pub use repeated_reads::*;
