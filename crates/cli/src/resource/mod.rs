//! Reads resources from YAML files, and the secrets that they refer to.

pub mod blank_fields;
pub mod document;
#[cfg(test)]
mod fuzz;
pub mod git;
pub mod source;

/// Maximum number of resources declared at once.
pub const MAX_DECLARED_RESOURCES: usize = 100_000;
