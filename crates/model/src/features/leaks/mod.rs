//! Leaks: the fingerprints by which a reported value is found, and the incidents that respond to it.

mod findings;
pub mod fingerprint;
pub mod incident;
