//! Steps, attempts, retries and outcomes, shared by rotations and grants.

pub(super) mod commands;

mod measurement;
mod place;
mod prepared;
mod replay;
mod unfinished;

use serde::{Deserialize, Serialize};

use crate::{
    caps,
    evidence::UseCheckResult,
    name::NodeId,
    note::{Note, note},
    sealed::Ciphertext,
    stored,
    time::{Span, Time},
};

pub use super::{BeginAttempt, FinishAttempt, Job, StepProgress};

pub use measurement::UsageMeasurement;
pub(crate) use measurement::record_coded_gap;
pub use place::{PlaceObservation, PlaceStatus, VersionObservation};
pub use prepared::RecordPrepared;
pub use types::observation::{FailureClass, Liveness, OTHER_NAMES_PLACE};
pub use unfinished::{PlaceholderKey, UnfinishedStep};

/// One action that a worker performs at a target or store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Step {
    /// Generate and seal the candidate. Changes nothing externally.
    Prepare,
    /// Stage the candidate in the stores, then make the target accept it.
    Install,
    /// Find out which versions the target accepts.
    Probe,
    /// Log in with the candidate.
    Verify,
    /// Switch the stores to the candidate.
    Publish,
    /// Make the target refuse the old versions.
    Retire,
    /// Terminate the sessions opened with the old versions.
    Sever,
    /// Check that logins with the old versions are refused.
    ProveRefused,
    /// Restore the previous version at the target and in the stores.
    Rollback,
    /// Remove a temporary principal and the objects that it owns.
    Remove,
    /// Query the target for clients that still use the old versions.
    Watch,
}

impl Step {
    crate::enum_names! {
        Prepare = "prepare",
        Install = "install",
        Probe = "probe",
        Verify = "verify",
        Publish = "publish",
        Retire = "retire",
        Sever = "sever",
        ProveRefused = "prove-refused",
        Rollback = "rollback",
        Remove = "remove",
        Watch = "watch",
    }
}

impl Step {
    /// Whether the step only checks logins and changes nothing.
    #[must_use]
    pub const fn is_check_only(self) -> bool {
        matches!(self, Self::Probe | Self::Verify | Self::ProveRefused | Self::Watch)
    }

    /// Whether the step changes something at a target or in a store.
    #[must_use]
    pub const fn has_side_effects(self) -> bool {
        match self {
            Self::Install | Self::Publish | Self::Retire | Self::Sever | Self::Rollback | Self::Remove => {
                true
            }
            Self::Prepare | Self::Probe | Self::Verify | Self::ProveRefused | Self::Watch => false,
        }
    }
}

/// An attempt of a step that has begun and not yet finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Unique and increasing across the cluster. An outcome with any other number is refused.
    pub fence: u64,
    pub step: Step,
    pub node: NodeId,
    pub begun: Time,
    /// When the attempt is considered lost.
    pub deadline: Time,
}

/// The retry state of a step. It is replicated, so that a new leader continues instead of starting over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryState {
    /// Attempts of the current step that did not succeed.
    pub count: u32,
    /// The attempts that count against the policy's limit. Excludes unreachable targets and unknown outcomes.
    #[serde(rename = "spent")]
    pub counted_failures: u32,
    /// The earliest time for the next attempt.
    pub not_before: Time,
    /// Why the last attempt failed.
    #[serde(rename = "last")]
    pub last_failure: Option<StepFailure>,
    /// The fencing number of a cancelled attempt that may still be running. `not_before` is its deadline, and a
    /// conclusive outcome ends the wait early.
    #[serde(rename = "called_off")]
    pub cancelled_fence: Option<u64>,
    /// An attempt with an unknown outcome may take effect until this time. No conflicting step starts earlier.
    pub settled_by: Time,
}

impl RetryState {
    /// Resets the retry state when the job changes direction. The next attempt waits until `attempt` and earlier
    /// attempts can no longer change anything.
    pub(crate) fn after_cancelling(&self, attempt: Option<Attempt>) -> Self {
        let (until, cancelled_fence) = match attempt.filter(|attempt| attempt.step.has_side_effects()) {
            Some(attempt) => (attempt.deadline, Some(attempt.fence)),
            None if self.cancelled_fence.is_some() => (self.not_before, self.cancelled_fence),
            None => (self.settled_by, None),
        };
        Self { not_before: until.max(self.settled_by), cancelled_fence, ..self.reset() }
    }

    pub(crate) fn reset(&self) -> Self {
        Self { settled_by: self.settled_by, ..Self::default() }
    }

    /// Records that `attempt` may take effect until its deadline, if it has side effects and `outcome` is uncertain.
    pub(crate) fn with_uncertain_until(mut self, attempt: Option<&Attempt>, outcome: &StepOutcome) -> Self {
        let uncertain_attempt =
            attempt.filter(|attempt| attempt.step.has_side_effects() && outcome.is_uncertain());
        self.settled_by =
            uncertain_attempt.map_or(self.settled_by, |attempt| self.settled_by.max(attempt.deadline));
        self
    }

    /// Resets the retry state and delays the next attempt by `delay`.
    pub(crate) fn reset_with_delay(&self, now: Time, delay: Span) -> Self {
        Self { not_before: now.plus(delay.min(caps::RETRY_MAX)), ..self.reset() }
    }

    /// Counts a failed attempt.
    pub(crate) fn after_failure(&self, failure: &StepFailure, now: Time, delay: Span) -> Self {
        let counted_failures = match failure.class {
            FailureClass::Unreachable => self.counted_failures,
            FailureClass::Retryable
            | FailureClass::RejectedByTarget
            | FailureClass::WrongCredential
            | FailureClass::Permanent => self.counted_failures.saturating_add(1),
        };
        Self { counted_failures, last_failure: Some(failure.clone()), ..self.after_inconclusive(now, delay) }
    }

    /// Records an attempt that does not count against the policy's limit.
    pub(crate) fn after_inconclusive(&self, now: Time, delay: Span) -> Self {
        let not_before = now.plus(delay.min(caps::RETRY_MAX));
        Self { count: self.count.saturating_add(1), not_before, cancelled_fence: None, ..self.clone() }
    }

    /// Backoff for lost attempts, where no worker supplies one: zero at first, then doubling.
    pub(crate) fn lost_attempt_backoff(&self) -> Span {
        match self.count.checked_sub(1) {
            None => Span(0),
            Some(doublings) => {
                // The limit on the doublings keeps the shift from overflowing.
                Span(caps::LOST_ATTEMPT_BACKOFF.0 << doublings.min(16)).min(caps::LOST_ATTEMPT_BACKOFF_MAX)
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepFailure {
    /// The kind of failure, which determines what happens next.
    pub class: FailureClass,
    /// A human-readable description. Contains no secret.
    pub message: Note,
    /// Whether the step has failed at a store, with no request to the target outstanding.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub is_at_store: bool,
    /// Set if a check has stopped the step before it changed the target, in order to keep a value working.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub kept: Option<KeepReason>,
    /// Whether a store may be left with the user name of one login and the password of another.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub has_partial_login: bool,
}

/// Why a rotation does not end its old value yet, or a rollback does not leave the new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeepReason {
    /// The target refuses the new value.
    NewValueRefused,
    /// It is not confirmed that applications can do without the old value.
    Unconfirmed,
    /// The new value does not have the old one's rights.
    OtherRights,
}

impl StepFailure {
    /// A failure that is not known to be a store's.
    #[must_use]
    pub const fn new(class: FailureClass, message: String) -> Self {
        Self { class, message: Note::Text(message), is_at_store: false, kept: None, has_partial_login: false }
    }
}

/// The outcome of a step, as reported by a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepOutcome {
    /// The candidate was generated and sealed. No target knows it yet.
    Prepared {
        /// The user that the candidate logs in as.
        principal: String,
        sealed: Ciphertext,
    },
    /// The step took effect.
    Done {
        /// A human-readable result, such as `3 sessions closed`.
        note: String,
    },
    /// The step did not take effect.
    Failed {
        failure: StepFailure,
        /// How long to wait before the next attempt.
        retry_after: Span,
    },
    /// It is unknown whether the step took effect. A probe has to determine that.
    Unknown {
        message: Note,
    },
    Probed(ProbeResult),
    /// A retired version can still log in.
    StillLive {
        message: String,
        /// How long to wait before retiring the version again.
        retry_after: Span,
    },
    /// A candidate whose value the target will issue.
    Reserved {
        /// The principal that the value will be issued for.
        principal: String,
        /// The keys of that principal that are not Revolve's, and must be left alone.
        #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
        foreign_keys: Vec<String>,
    },
    /// The target has issued the value of the candidate.
    Issued {
        /// The value's identifier at the target, such as a key id.
        principal: String,
        sealed: Ciphertext,
        #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
        expires: Option<Time>,
        /// The keys that were deleted because earlier attempts seem to have lost them.
        #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
        deleted_keys: Vec<String>,
    },
    /// The step took effect at the places that responded.
    #[serde(rename = "Seen")]
    Observed {
        note: String,
        /// The status of the versions at each place. For `Sever`, only the places where no session was terminated.
        places: Vec<VersionObservation>,
        /// For `Sever`: whether consumers may connect through an undeclared proxy, whose connections were not closed.
        #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
        has_unseen_clients: bool,
    },
    /// An old version is still in use.
    InUse {
        by: String,
        /// How long to wait before the next check.
        retry_after: Span,
        /// What the same check has shown of the new version, if anything.
        #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
        new_use: Option<UseCheckResult>,
    },
    Unfinished(UnfinishedStep),
}

impl StepOutcome {
    #[must_use]
    pub const fn observed(note: String, places: Vec<VersionObservation>) -> Self {
        Self::Observed { note, places, has_unseen_clients: false }
    }

    /// Whether the step may still take effect after this outcome was reported.
    #[must_use]
    pub const fn is_uncertain(&self) -> bool {
        match self {
            Self::Unknown { .. } => true,
            Self::Failed { failure, .. } => matches!(failure.class, FailureClass::Unreachable),
            Self::Prepared { .. }
            | Self::Reserved { .. }
            | Self::Issued { .. }
            | Self::Done { .. }
            | Self::Probed(_)
            | Self::StillLive { .. }
            | Self::Observed { .. }
            | Self::Unfinished(_)
            | Self::InUse { .. } => false,
        }
    }

    /// How long to wait before the next test, if a result is provisional.
    #[must_use]
    pub fn repeat_after(&self) -> Option<Span> {
        let Self::Observed { places, .. } = self else { return None };
        places.iter().filter_map(|place| place.observation.test.repeat_after).min()
    }

    /// Whether `step` can produce this outcome.
    pub(crate) const fn is_valid_for(&self, step: Step) -> bool {
        match self {
            Self::Prepared { .. } | Self::Reserved { .. } => matches!(step, Step::Prepare),
            Self::Issued { .. } => matches!(step, Step::Install),
            Self::Done { .. } => !matches!(step, Step::Prepare | Step::Probe),
            Self::Probed(_) => matches!(step, Step::Probe),
            Self::StillLive { .. } => matches!(step, Step::ProveRefused),
            Self::Observed { .. } => {
                !matches!(step, Step::Prepare | Step::Probe | Step::Publish | Step::Remove)
            }
            Self::InUse { .. } => matches!(step, Step::Watch | Step::Retire),
            Self::Unfinished(unfinished) => unfinished.is_valid_for(step),
            Self::Failed { .. } | Self::Unknown { .. } => true,
        }
    }

    pub(crate) const fn sealed(&self) -> Option<&Ciphertext> {
        match self {
            Self::Prepared { sealed, .. } | Self::Issued { sealed, .. } => Some(sealed),
            Self::Reserved { .. }
            | Self::Done { .. }
            | Self::Failed { .. }
            | Self::Unknown { .. }
            | Self::Probed(_)
            | Self::StillLive { .. }
            | Self::Observed { .. }
            | Self::Unfinished(_)
            | Self::InUse { .. } => None,
        }
    }
}

impl StepOutcome {
    pub(crate) fn note(&self) -> Note {
        match self {
            Self::Prepared { .. } => note!(Prepared),
            Self::Reserved { principal, foreign_keys } if foreign_keys.is_empty() => {
                note!(Reserved, principal)
            }
            Self::Reserved { principal, foreign_keys } => {
                note!(ReservedBesideOtherKeys, principal, foreign_keys.join("`, `"))
            }
            Self::Issued { principal, deleted_keys, .. } if deleted_keys.is_empty() => {
                note!(Issued, principal)
            }
            Self::Issued { principal, deleted_keys, .. } => {
                note!(IssuedAfterDeleting, principal, deleted_keys.join("`, `"))
            }
            Self::Observed { note, .. } if self.repeat_after().is_some() => note!(DoneSoFar, note),
            Self::Done { note } | Self::Observed { note, .. } => note!(Done, note),
            // A store's refusal is also classed as unreachable, to be retried without a limit, so the note omits the class.
            Self::Failed { failure, .. }
                if failure.is_at_store && failure.class == FailureClass::Unreachable =>
            {
                note!(HeldUpByStore, failure.message)
            }
            Self::Failed { failure, .. } => note!(Failed, failure.class.as_str(), failure.message),
            Self::Unknown { message } => note!(OutcomeUnknown, message),
            Self::Probed(probed) => note!(Probed, probed.candidate.as_str(), probed.current.as_str()),
            Self::StillLive { message, .. } => note!(StillLive, message),
            Self::InUse { by, .. } => note!(StillInUse, by),
            Self::Unfinished(unfinished) => unfinished.note(),
        }
    }
}

/// As the audit log records it.
impl std::fmt::Display for StepOutcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.note().frozen_text())
    }
}

/// The liveness of each version, as found by a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeResult {
    pub candidate: Liveness,
    pub current: Liveness,
    /// How long to wait before the next probe if this one was inconclusive.
    pub retry_after: Span,
}
