//! Resources as they are declared in YAML: reading files, and the secrets that they refer to.

pub mod blank_fields;
pub mod document;
#[cfg(test)]
mod fuzz;
pub mod source;

/// Most resources that are declared at once.
pub const DECLARED: usize = 100_000;
