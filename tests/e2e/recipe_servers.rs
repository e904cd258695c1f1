//! The recipes whose services can run locally, each against its real server.

mod consul;
mod elasticsearch;
mod etcd;
pub mod gitea;
mod influxdb;
mod keycloak;
pub mod kubernetes;
mod nomad;
mod opensearch;
pub mod server;
pub mod target;
mod vault_approle;
