//! The ways in which a conformance check can fail.

use model::process::attempt::{Step, StepOutcome};
use provider_sdk::{Fault, Probe};

/// An error of a [`crate::TestApplication`] or a [`crate::ServerOutage`].
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Provider(#[from] Fault),
    /// The check could not be set up, for example because the application failed to connect.
    #[error("{0}")]
    Setup(BoxError),
    #[error("{}: {outcome}", .step.as_str())]
    Step { step: Step, outcome: Box<StepOutcome> },
    #[error("unexpected outcome with {condition}: {outcome}")]
    Misclassified { condition: &'static str, outcome: Box<StepOutcome> },
    #[error("{error}; `retire` reported: {retired}")]
    NotProven { error: Box<Self>, retired: String },
    #[error(
        "the test would replace the current key or password of `{accounts}`, which an application may be using, so \
         nothing was changed; name only spare accounts, and pass the current value of each with a `--value-file`; \
         if one has no value yet, give it one at the service first"
    )]
    ExistingValueNotGiven { accounts: String },
    #[error("there is no {0} version")]
    NoVersion(&'static str),
    #[error("the old login does not work: {reason}")]
    NoOverlap { reason: String },
    #[error("{login} does not work{}: {probe:?}", at_place(.place))]
    LoginFails { login: &'static str, place: String, probe: Probe },
    #[error("{login} is not refused{}: {probe:?}", at_place(.place))]
    LoginNotRefused { login: &'static str, place: String, probe: Probe },
    #[error("the old login would be kept, because the new one has other rights: {lost}")]
    RightsLost { lost: String },
    #[error("a session of the old login is still open ({note})")]
    OldSessionOpen { note: String },
    #[error("a session of the temporary user is still open")]
    TemporarySessionOpen,
    #[error("`{principal}` works again, and that was not noticed")]
    RevivalUnnoticed { principal: String },
    #[error("there are {count} values at the target")]
    WrongValueCount { count: usize },
    #[error("a rotation started although `{principal}` is not recorded")]
    UnrecordedIgnored { principal: String },
    #[error("the error does not name `{principal}`: {error}")]
    UnrecordedNotNamed { principal: String, error: Box<CheckError> },
    #[error("kept `{}`, which may be someone else's: check, and delete it at the target", .ids.join("`, `"))]
    UnknownKeys { ids: Vec<String> },
    #[error("{error}, although the rotation failed: {rotation}")]
    LockedOut { error: Box<CheckError>, rotation: Box<CheckError> },
    #[error("no new login after a revocation: {0}")]
    NoReplacement(Box<CheckError>),
    #[error("the revocation is incomplete after the server came back: {last_result}")]
    RevocationIncomplete { last_result: String },
}

impl CheckError {
    pub(crate) fn step(step: Step, outcome: StepOutcome) -> Self {
        Self::Step { step, outcome: Box::new(outcome) }
    }

    pub(crate) fn setup(error: impl Into<BoxError>) -> Self {
        Self::Setup(error.into())
    }
}

/// Names the place (a server, account or address) in a message. The name is empty if the target has only one.
fn at_place(place: &str) -> String {
    if place.is_empty() { String::new() } else { format!(" at {place}") }
}
