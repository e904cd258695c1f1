//! What the fuzz targets run: one function for each parser of what callers, upstreams and the disk hand to a gate.

pub use crate::{
    http::fuzz::http_request,
    mcp::fuzz::mcp_message,
    postgres::fuzz::{postgres_relay, postgres_startup},
    record::fuzz::segment,
    sql::fuzz::sql,
};
