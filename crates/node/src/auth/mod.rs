//! Authentication and authorization. Every refused call is audited.

pub mod authenticator;
pub mod bearer_token;
pub mod bootstrap_token;
pub mod claims;
pub(crate) mod declaration;
pub mod permission;
pub(crate) mod principal;
pub mod refusals;
pub mod scope;
