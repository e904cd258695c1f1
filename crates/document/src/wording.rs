//! Plain words for the released names that JSON, flags and stored data use. Unknown input is returned unchanged.

pub use model::finding::describe_stage as stage;

/// Describes why something was revoked.
#[must_use]
pub fn reason_code(name: &str) -> &str {
    match name {
        "unspecified" => "not specified",
        "key-compromise" => "leaked",
        "affiliation-changed" => "owner or workload changed",
        "superseded" => "replaced",
        "cessation-of-operation" => "no longer needed",
        "hold" => "on hold",
        "privilege-withdrawn" => "access withdrawn",
        "break-glass-ended" => "emergency access ended",
        other => other,
    }
}

/// Describes the state of a version. The words do not say whether the target accepts it, which only a test shows.
#[must_use]
pub fn version_state(name: &str) -> &str {
    match name {
        "prepared" => "not published yet",
        "active" => "current",
        "tainted" => "being replaced",
        "destroyed" => "erased",
        other => other,
    }
}
