//! The gate, between real callers and real upstreams.

mod http;
mod mcp;
mod outage;
mod policies;
mod postgres;
mod process;
mod records;
pub mod scene;
mod sql;
mod switching;
mod tasks;
mod transparency;
mod workload_login;
