//! Why a gate says no. Each protocol gives it the form that its callers know.

/// Shown to the caller, so it holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub cause: Cause,
    /// Names the rule.
    pub message: String,
    /// What would help; may be empty.
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The caller has not shown who it is.
    Unproven,
    /// The request cannot be read.
    Malformed,
    Forbidden,
    /// Forbidden, unless a person approves it.
    NeedsApproval,
    /// A limit of the task is reached.
    Limit,
    /// The session or its login is over.
    Ended,
    /// The cluster, the upstream or the disk is away; it may work later.
    Unavailable,
}

impl Refusal {
    pub fn new(cause: Cause, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause, message: message.into(), remedy: remedy.into() }
    }

    /// With its remedy, for protocols that have one text.
    #[must_use]
    pub fn line(&self) -> String {
        if self.remedy.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", self.message, self.remedy)
        }
    }
}
