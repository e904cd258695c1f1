//! The gate uses a login for an application or agent, so that neither holds it. A protocol (`postgres`, `http`, `mcp`) lets a
//! caller in by `session`, has each request judged by `judge`, and puts it on `record`. It knows the cluster by its messages.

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
