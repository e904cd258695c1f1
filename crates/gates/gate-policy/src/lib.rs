//! Describes the callers of a gate and their requests, and authorizes each request against the cluster's policies.

pub mod judge;
mod refusal;
mod request;

pub use refusal::{Refusal, RefusalCause};
pub use request::{AnalyzedStatement, Caller, GateRequest, QueryDatabase, SqlDepth};
