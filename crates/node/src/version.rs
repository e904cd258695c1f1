//! The version that this node reports. The binary sets it, so that a new commit does not recompile this crate.

use std::sync::OnceLock;

/// The version without its commit.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

static VERSION: OnceLock<&str> = OnceLock::new();

/// The first call wins.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

pub fn current_version() -> &'static str {
    VERSION.get().unwrap_or(&RELEASE)
}
