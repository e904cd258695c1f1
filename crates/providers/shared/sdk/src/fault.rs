//! Failures at a target or a store, and whether the call may have taken effect.

use std::fmt::Display;

use serde::{Deserialize, Serialize};
use types::observation::FailureClass;

/// A failed call to a target or store. Users read the message, so it must not contain secrets or statements.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Fault {
    /// Decides whether and when to retry.
    pub class: FailureClass,
    pub message: String,
    pub effect: Effect,
    /// Set for the few causes that callers treat specially. A worker of release 0.4 or earlier sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<FaultCause>,
    /// Whether the failed call of a rotation went to a store. The node that runs the step sets this, so it is not sent.
    #[serde(skip)]
    pub is_at_store: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FaultCause {
    /// A replica refuses a login that it will accept once it has caught up.
    ReplicaLag,
    /// The HTTP status 403.
    Forbidden,
    /// The host has no address to which a guarded client may connect.
    NonPublicAddress,
    /// The worker is too old for the call.
    UnknownCall,
    /// One of a target's servers could not be read, and the others did not settle the question.
    PartlyObserved,
    /// The servers are read-only replicas, so the change cannot be made there.
    ReadOnly,
    /// The declared servers were read, but the target has others that Revolve cannot read.
    UndeclaredServer,
    /// A store may be left with the user name of one login and the password of another.
    PartialLogin,
    /// The servers show no use of a login, but the clients of a further place were not seen. A transient class means that
    /// the consumers' address is down. With any other class, Revolve may never see them, so nothing waits for that.
    HiddenClients,
    /// A cause that a later release has added.
    #[serde(other)]
    Other,
}

/// Whether a failed operation may have taken effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// The operation changed nothing.
    None,
    /// The operation may have taken effect, for example because the response was lost.
    Unknown,
}

impl Fault {
    pub fn new(class: FailureClass, message: impl Display) -> Self {
        Self { class, message: message.to_string(), effect: Effect::None, cause: None, is_at_store: false }
    }

    /// A transient failure.
    pub fn retryable(message: impl Display) -> Self {
        Self::new(FailureClass::Retryable, message)
    }

    /// The target or store understood the request and rejected it.
    pub fn rejected(message: impl Display) -> Self {
        Self::new(FailureClass::RejectedByTarget, message)
    }

    /// The administrative credentials were rejected.
    pub fn wrong_credential(message: impl Display) -> Self {
        Self::new(FailureClass::WrongCredential, message)
    }

    /// The target or store could not be reached, so no request was sent.
    pub fn unreachable(message: impl Display) -> Self {
        Self::new(FailureClass::Unreachable, message)
    }

    /// Retrying cannot help.
    pub fn permanent(message: impl Display) -> Self {
        Self::new(FailureClass::Permanent, message)
    }

    /// The response was lost, so the operation may have taken effect.
    pub fn response_lost(message: impl Display) -> Self {
        Self { effect: Effect::Unknown, ..Self::unreachable(message) }
    }

    /// Returns the message without its `place: ` prefix, for a text that already names the place.
    #[must_use]
    pub fn message_without_place(&self, place: &str) -> &str {
        strip_place_prefix(&self.message, place)
    }

    /// Whether other servers of the target have responded.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.cause == Some(FaultCause::PartlyObserved)
    }

    /// Appends advice to the message.
    #[must_use]
    pub fn with_advice(mut self, advice: &str) -> Self {
        self.message = format!("{}; {advice}", self.message);
        self
    }

    /// Makes the failure retryable.
    #[must_use]
    pub fn into_retryable(mut self) -> Self {
        self.class = FailureClass::Retryable;
        self
    }

    /// Prefixes the message with `context: `.
    #[must_use]
    pub fn with_context(mut self, context: &str) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }

    #[must_use]
    pub const fn with_cause(mut self, cause: FaultCause) -> Self {
        self.cause = Some(cause);
        self
    }
}

/// Strips the `place: ` prefix, which names the server or account that failed, from a message.
#[must_use]
pub fn strip_place_prefix<'a>(message: &'a str, place: &str) -> &'a str {
    message.strip_prefix(place).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(message)
}

/// The status that a stored failure quotes, as in `HTTP 403`. This is a fallback for stored data, which has no field for it.
#[must_use]
pub fn quoted_http_status(message: &str) -> Option<&str> {
    short_number_after("HTTP ", message)
}

/// The line of a recipe that a stored failure quotes, as in `acme.yaml:41`. Like [`quoted_http_status`], a fallback.
#[must_use]
pub fn quoted_recipe_line(message: &str) -> Option<&str> {
    short_number_after(".yaml:", message)
}

/// Returns at most three digits, because the result is published and a longer number could be the id of an account.
fn short_number_after<'a>(marker: &str, message: &'a str) -> Option<&'a str> {
    let number = message.split_once(marker)?.1.split(|c: char| !c.is_ascii_digit()).next()?;
    (1..=3).contains(&number.len()).then_some(number)
}
