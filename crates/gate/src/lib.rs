//! The gate is a proxy that uses a login on behalf of an application or agent, so that neither holds the secret.
//!
//! Each protocol module ([`postgres`], [`http`](mod@crate::http), [`mcp`]) authenticates a caller with [`session`],
//! authorizes each request with [`judge`], and records it with [`record`]. The gate depends only on the cluster's API.

pub mod config;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod http;
pub mod judge;
pub mod mcp;
mod monitoring;
pub mod postgres;
pub mod record;
mod refusal;
mod request;
mod run;
pub mod session;
pub mod sql;

pub use refusal::{Cause, Refusal};
pub use request::{Caller, Database, Request, SqlDepth, Statement};
pub use run::{Gate, GateError};
