//! Outbound connections: addresses, TLS, HTTP, and this process's proxy and CAs.

pub mod http;
pub mod network;
pub mod outbound;
pub mod tls;
