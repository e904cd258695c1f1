//! The error with which a gate refuses a caller or a request. Each protocol converts it to its own error format.

/// A refusal is shown to the caller, so it must not contain a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub cause: RefusalCause,
    /// Names the rule that was violated.
    pub message: String,
    /// How to fix the problem. May be empty.
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// The caller is not authenticated.
    Unauthenticated,
    /// The request cannot be parsed.
    Malformed,
    Forbidden,
    /// Forbidden, unless a person approves it.
    NeedsApproval,
    /// The task has reached one of its limits.
    LimitExceeded,
    /// The session has been closed, or its login is no longer valid.
    Ended,
    /// The cluster, the upstream or the disk is unavailable. A retry may succeed.
    Unavailable,
}

impl Refusal {
    pub fn new(cause: RefusalCause, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause, message: message.into(), remedy: remedy.into() }
    }

    /// Joins the message and the remedy, for protocols whose errors have a single text field.
    #[must_use]
    pub fn message_with_remedy(&self) -> String {
        if self.remedy.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", self.message, self.remedy)
        }
    }
}
