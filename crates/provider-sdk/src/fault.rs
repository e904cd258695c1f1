//! Failures at a target or a store, and whether the call may have taken effect.

use model::process::attempt::FailureClass;
use serde::{Deserialize, Serialize};

/// A failed call. Users read the message, so it holds no secret and no statement.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Fault {
    /// Decides whether and when to retry.
    pub class: FailureClass,
    pub message: String,
    pub effect: Effect,
}

/// Whether a verb that failed may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// It did not.
    None,
    /// Nobody knows: the reply was lost.
    Unknown,
}

impl Fault {
    pub fn new(class: FailureClass, message: impl Into<String>) -> Self {
        Self { class, message: message.into(), effect: Effect::None }
    }

    /// Worth another try.
    pub fn retryable(message: impl Into<String>) -> Self {
        Self::new(FailureClass::Retryable, message)
    }

    /// The target or store understood and will not do it.
    pub fn rejected(message: impl Into<String>) -> Self {
        Self::new(FailureClass::RejectedByTarget, message)
    }

    /// The administrative access was refused.
    pub fn wrong_credential(message: impl Into<String>) -> Self {
        Self::new(FailureClass::WrongCredential, message)
    }

    /// It could not be reached, and nothing was asked of it.
    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(FailureClass::Unreachable, message)
    }

    /// No further try can succeed.
    pub fn permanent(message: impl Into<String>) -> Self {
        Self::new(FailureClass::Permanent, message)
    }

    /// The reply was lost: it may have taken effect.
    pub fn lost(message: impl Into<String>) -> Self {
        Self { class: FailureClass::Unreachable, message: message.into(), effect: Effect::Unknown }
    }

    /// What went wrong, for a text that names the place already.
    #[must_use]
    pub fn without(&self, place: &str) -> &str {
        without_place(&self.message, place)
    }

    /// Appends advice to the message.
    #[must_use]
    pub fn advised(mut self, advice: &str) -> Self {
        self.message = format!("{}; {advice}", self.message);
        self
    }

    /// Makes the failure retryable.
    #[must_use]
    pub fn retried(mut self) -> Self {
        self.class = FailureClass::Retryable;
        self
    }

    /// Adds the location to the message.
    #[must_use]
    pub fn within(mut self, place: &str) -> Self {
        self.message = format!("{place}: {}", self.message);
        self
    }
}

/// Strips the place's name from a message.
#[must_use]
pub fn without_place<'a>(said: &'a str, place: &str) -> &'a str {
    said.strip_prefix(place).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(said)
}
