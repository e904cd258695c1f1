//! Tests of the public interface against fake nodes.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod calls;
mod connections;
mod feed;
mod login;
