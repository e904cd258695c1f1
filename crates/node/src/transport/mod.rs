//! The connections of the client port, and the authentication of their requests.

pub mod authentication;
pub mod connections;

/// The prefix of all API paths, which require a token.
pub const API_PREFIX: &str = "/v1/";
