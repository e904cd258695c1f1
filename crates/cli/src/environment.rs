//! Reads environment variables.

use std::env;

/// An environment variable that is set and not empty.
pub fn env_variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
