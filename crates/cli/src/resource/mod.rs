//! Reads resources from YAML files, and the secrets that they refer to.

pub mod blank_fields;
#[cfg(test)]
mod fuzz;
pub mod git;
pub mod source;
pub mod yaml;

/// Maximum number of resources declared at once.
pub const MAX_DECLARED_RESOURCES: usize = 100_000;
