//! Leaked values, found by the real secret scanners.

mod response;
mod rules;
mod scanner;
