//! Entry points of the fuzz targets: one for each parser of input from callers, upstreams or the disk.

pub use crate::{
    http::fuzz::http_request,
    mcp::fuzz::mcp_message,
    postgres::fuzz::{postgres_relay, postgres_startup},
};
#[cfg(feature = "fuzz")]
pub use crate::{record::fuzz::segment, sql::fuzz::sql};
