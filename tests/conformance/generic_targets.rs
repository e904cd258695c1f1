//! The target kinds that need no third-party server.

mod demo;
mod exec;
mod http;
