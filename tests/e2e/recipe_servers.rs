//! The recipes whose services can run locally, each against its real server.

mod consul;
mod gitea;
mod keycloak;
mod kubernetes;
mod server;
mod target;
