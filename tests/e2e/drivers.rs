//! Database drivers that other people wrote.

mod own_tests;
mod usage;
