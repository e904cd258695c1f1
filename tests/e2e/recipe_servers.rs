//! The recipes whose services can run locally, each against its real server.

mod consul;
mod elasticsearch;
pub mod gitea;
mod keycloak;
pub mod kubernetes;
pub mod server;
pub mod target;
