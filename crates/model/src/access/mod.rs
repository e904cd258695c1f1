//! Access control: tokens, client certificates, scopes, remote workers and policy decisions.

pub mod certificate;
pub mod decision;
pub(crate) mod purpose;
mod record;
pub mod renewal;
mod repeated_reads;
mod role;
pub mod scope;
pub mod store_scan;
pub mod token;
pub mod worker;

pub use record::*;
pub use repeated_reads::*;
