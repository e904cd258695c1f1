//! Tests that take a credential through all of its steps.
#![expect(clippy::unwrap_used, reason = "in the functions that tests share, as in the tests themselves")]

mod demo;
mod issued;
