//! The recipes whose services can run locally, each against its real server.

mod consul;
pub mod gitea;
mod keycloak;
pub mod kubernetes;
pub mod server;
pub mod target;
