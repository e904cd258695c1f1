//! The gate is a proxy that uses a login on behalf of an application or agent, so that neither holds the secret.
//!
//! Each protocol module ([`postgres`], [`http`](mod@crate::http), [`mcp`]) authenticates a caller with [`session`],
//! authorizes each request with [`judge`], and records it with [`record`]. The gate depends only on the cluster's API.

pub mod config;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
pub mod http;
pub mod mcp;
mod monitoring;
pub mod postgres;
mod run;

pub use gate_policy::{
    AnalyzedStatement, Caller, GateRequest, QueryDatabase, Refusal, RefusalCause, SqlDepth, judge,
};
pub use gate_records as record;
pub use gate_session as session;
pub use gate_sql as sql;
pub use run::{Gate, GateError};
