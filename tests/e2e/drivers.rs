//! Tests with third-party database drivers.

mod own_tests;
mod usage;
