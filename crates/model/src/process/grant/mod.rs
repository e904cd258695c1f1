//! Grants and their state machine: temporary logins for break-glass, envelopes and leases.

mod changes;
mod comparison;
mod envelope;
mod evidence;
mod lease;
mod outcomes;
mod replay;

use serde::{Deserialize, Serialize};

use crate::{
    caps,
    name::{GrantId, RevocationId, TargetName},
    note::{Note, NoteCode},
    process::{
        JobProcess,
        attempt::{FailureClass, Liveness, Step, StepProgress},
    },
    resource::permissions::LeasePermissions,
    sealed::Ciphertext,
    stored,
    table::{Row, group::owned_tables},
    time::{Span, Time},
};

pub use comparison::{
    AccessBaseline, AccessChange, AccessComparison, GrantHistory, GrantObservation, ValueTest,
};
pub(crate) use envelope::format_quorum;
pub use envelope::{Envelope, EnvelopeKeyHolder, ExpiringKey};
pub use evidence::GrantEvidence;
pub use lease::Lease;
pub use replay::TestedPlaces;

owned_tables! {
    (grant):
    pub grants: Grant;
    /// The places at which a login was tested, for task receipts.
    pub(crate) tested_places: TestedPlaces;
}

/// The timeout of one attempt. Rotations take theirs from their policy.
const STEP_TIMEOUT: Span = Span::seconds(30);

/// A temporary login of a person or a workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub id: GrantId,
    /// The principal that requested the grant. Only the requester may see the secret.
    pub requester: String,
    pub target: TargetName,
    /// The role at the target that the temporary user is given, unless `may` is set.
    pub role: String,
    /// How long the grant is valid, counted from `starts` or else from its approval.
    pub duration: Span,
    pub ticket: String,
    pub reason: String,
    pub requested: Time,
    pub stage: GrantStage,
    /// Who approved or denied the grant, and when.
    pub decided: Option<(String, Time)>,
    /// When the grant expires.
    pub expires: Option<Time>,
    pub principal: Option<String>,
    /// The secret, bound with [`crate::sealed::associated::grant`]. Erased once the login is proven to be refused.
    pub sealed: Option<Ciphertext>,
    /// When the secret was revealed to the requester, which happens at most once.
    pub revealed: Option<Time>,
    pub progress: StepProgress,
    /// Why the grant ended, and when its teardown began.
    pub ended: Option<(GrantEnd, Time)>,
    /// When the step `prove-refused` finished. [`Self::proven_refused_at`] says whether every place refused the login.
    #[serde(rename = "refused")]
    pub refused_at: Option<Time>,
    /// The revision of the event that announced the grant's end.
    pub ended_revision: Option<u64>,
    /// The revocation that ended the grant, if any.
    pub revocation: Option<RevocationId>,
    pub review: Option<GrantReview>,
    /// Why activation failed, and what was left behind at the target. The list is bounded.
    pub notes: Vec<Note>,
    /// Set if the grant is a workload's lease and not a person's grant.
    pub lease: Option<Lease>,
    /// Set if the login is split into shares among holders and never revealed.
    pub envelope: Option<Box<Envelope>>,
    /// The permissions that the template allowed when the lease was issued. They are used instead of a role.
    pub may: Option<Box<LeasePermissions>>,
    /// When the target reported that the envelope was opened. The login works for another [`caps::ENVELOPE_GRACE`].
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub opened: Option<Time>,
    /// The first holder's key to expire, if any expires before the envelope.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub expiring_key: Option<Box<ExpiringKey>>,
    /// When the access begins, if it was requested for a later time.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub starts: Option<Time>,
    /// Whether the requester took the grant without an approver. `decided` is then `None`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub without_approver: bool,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub evidence: Option<Box<GrantEvidence>>,
    /// The first report that the ended login still works. Below feature level 5, it is stored only in `notes`.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub still_live: Option<Note>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub history: Option<Box<GrantHistory>>,
    /// When to repeat `retire` and `sever`, because an earlier attempt may enable the login until then.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub retire_again_at: Option<Time>,
}

impl Row for Grant {
    type Key = GrantId;
    const TAG: u8 = 11;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.sealed.as_ref()
    }
}

impl JobProcess for Grant {
    fn progress(&self) -> &StepProgress {
        &self.progress
    }

    fn step(&self) -> Option<Step> {
        self.stage.step()
    }

    fn step_timeout(&self) -> Span {
        STEP_TIMEOUT
    }

    fn is_finished(&self) -> bool {
        self.stage.is_terminal()
    }

    fn is_urgent(&self) -> bool {
        true
    }

    fn ending_since(&self) -> Option<Time> {
        let Some((GrantEnd::Revoked, at)) = self.ended else { return None };
        matches!(self.stage, GrantStage::Retire | GrantStage::Sever).then_some(at)
    }

    fn next_change_at(&self, is_observing: bool) -> Option<Time> {
        // No grant starts before a restore is confirmed.
        if is_observing && self.stage == GrantStage::Scheduled { None } else { self.stage_expires_at() }
    }
}

impl Grant {
    pub(crate) fn still_live_note(&self) -> Option<&Note> {
        let before_level_5 = || self.notes.iter().rfind(|note| note.has_code(NoteCode::StillLive));
        self.still_live.as_ref().or_else(before_level_5)
    }

    pub(crate) fn new_request(
        id: GrantId,
        requester: &str,
        target: &TargetName,
        role: &str,
        duration: Span,
        requested: Time,
    ) -> Self {
        Self {
            still_live: None,
            history: None,
            retire_again_at: None,
            id,
            requester: requester.to_owned(),
            target: target.clone(),
            role: role.to_owned(),
            duration,
            ticket: String::new(),
            reason: String::new(),
            requested,
            stage: GrantStage::Requested,
            decided: None,
            expires: None,
            principal: None,
            sealed: None,
            revealed: None,
            progress: StepProgress::default(),
            ended: None,
            refused_at: None,
            evidence: None,
            ended_revision: None,
            revocation: None,
            review: None,
            notes: Vec::new(),
            lease: None,
            envelope: None,
            may: None,
            opened: None,
            expiring_key: None,
            starts: None,
            without_approver: false,
        }
    }

    /// Whether the grant is active and unexpired at `now`.
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        matches!(self.stage, GrantStage::Active) && self.expires.is_some_and(|end| now < end)
    }

    /// Whether this is an active envelope that has not been opened, so no one has access through it.
    #[must_use]
    pub const fn is_sealed(&self) -> bool {
        self.envelope.is_some() && self.opened.is_none() && matches!(self.stage, GrantStage::Active)
    }

    /// When the opening was detected, if this is an opened envelope.
    #[must_use]
    pub const fn opened_at(&self) -> Option<Time> {
        match (self.opened, &self.ended) {
            (Some(at), _) | (None, &Some((GrantEnd::Opened, at))) => Some(at),
            (None, _) => None,
        }
    }

    /// When the current stage expires.
    #[must_use]
    pub fn stage_expires_at(&self) -> Option<Time> {
        match self.stage {
            GrantStage::Requested => self.starts.or(Some(self.requested.plus(caps::GRANT_REQUEST_TTL))),
            GrantStage::Scheduled => self.starts,
            GrantStage::Prepare | GrantStage::Install | GrantStage::Uncertain | GrantStage::Active => {
                self.expires
            }
            GrantStage::Retire
            | GrantStage::Sever
            | GrantStage::ProveRefused
            | GrantStage::Remove
            | GrantStage::AwaitingReview
            | GrantStage::Reviewed
            | GrantStage::Denied
            | GrantStage::Lapsed => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantEnd {
    Expired,
    Ended {
        by: String,
    },
    Revoked,
    ActivationFailed,
    /// The target reported that the envelope was opened.
    Opened,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantReview {
    /// The reviewer, who is never the requester.
    pub by: String,
    pub at: Time,
    pub note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GrantStage {
    Requested,
    /// A secret must be generated and sealed.
    Prepare,
    /// The temporary user must be created.
    Install,
    /// The outcome of the install is unknown.
    Uncertain,
    Active,
    /// The temporary user must be disabled.
    Retire,
    /// The user's sessions must be terminated.
    Sever,
    /// A test login must be refused.
    ProveRefused,
    /// The temporary user must be removed.
    Remove,
    /// The grant has ended, and another person must review it.
    AwaitingReview,
    Reviewed,
    /// The request was denied.
    Denied,
    /// The request expired or was withdrawn before a login existed.
    Lapsed,
    /// The grant is approved and waits for its start. It has no login yet.
    Scheduled,
}

impl GrantStage {
    crate::enum_names! {
        Requested = "requested",
        Prepare = "prepare",
        Install = "install",
        Uncertain = "uncertain",
        Active = "active",
        Retire = "retire",
        Sever = "sever",
        ProveRefused = "prove-refused",
        Remove = "remove",
        AwaitingReview = "awaiting-review",
        Reviewed = "reviewed",
        Denied = "denied",
        Lapsed = "lapsed",
        Scheduled = "scheduled",
    }

    /// The step a worker must perform in this stage.
    #[must_use]
    pub const fn step(self) -> Option<Step> {
        match self {
            Self::Prepare => Some(Step::Prepare),
            Self::Install => Some(Step::Install),
            Self::Uncertain => Some(Step::Probe),
            Self::Retire => Some(Step::Retire),
            Self::Sever => Some(Step::Sever),
            Self::ProveRefused => Some(Step::ProveRefused),
            Self::Remove => Some(Step::Remove),
            Self::Requested
            | Self::Scheduled
            | Self::Active
            | Self::AwaitingReview
            | Self::Reviewed
            | Self::Denied
            | Self::Lapsed => None,
        }
    }

    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Reviewed | Self::Denied | Self::Lapsed)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantEvent {
    Approved,
    /// The request was approved for a later time.
    Scheduled,
    /// The start time of a scheduled grant has come.
    Started,
    Denied,
    Lapsed,
    /// The stage's step took effect.
    Done,
    /// The step did not take effect.
    Failed(FailureClass),
    /// The outcome is unknown, or the attempt passed its deadline.
    Lost,
    /// A probe reported on the temporary user.
    Probed(Liveness),
    /// The retired user can still log in.
    StillLive,
    /// The grant expired, or was ended or revoked.
    Ended,
    /// The grant was reviewed, or needs no review.
    Reviewed,
    /// The grant was extended, so the target must be updated.
    Renewed,
}

/// The state machine of a grant. Teardown is never abandoned: its steps are retried indefinitely.
///
/// # Errors
/// [`crate::process::rotation::IllegalTransitionError`] when the pair is not in the table.
pub fn transition(
    stage: GrantStage,
    event: GrantEvent,
) -> Result<GrantStage, crate::process::rotation::IllegalTransitionError> {
    use GrantEvent as E;
    use GrantStage as S;

    match (stage, event) {
        (S::Requested, E::Scheduled) => Ok(S::Scheduled),
        (S::Requested, E::Approved) | (S::Scheduled, E::Started) => Ok(S::Prepare),
        (S::Requested | S::Scheduled, E::Denied) => Ok(S::Denied),
        (S::Requested | S::Scheduled, E::Lapsed | E::Ended) => Ok(S::Lapsed),

        (S::Prepare, E::Done) => Ok(S::Install),
        (S::Install, E::Done) => Ok(S::Active),
        (S::Active, E::Renewed) => Ok(S::Install),
        (S::Install, E::Lost) => Ok(S::Uncertain),
        (S::Uncertain, E::Probed(Liveness::Live)) => Ok(S::Active),
        (S::Uncertain, E::Probed(Liveness::Refused | Liveness::Absent)) => Ok(S::Install),
        (S::Uncertain, E::Probed(Liveness::Unknown)) => Ok(S::Uncertain),
        (
            S::Prepare | S::Install | S::Uncertain,
            E::Failed(
                FailureClass::RejectedByTarget | FailureClass::WrongCredential | FailureClass::Permanent,
            ),
        ) => Ok(S::Retire),
        (
            S::Prepare | S::Install | S::Uncertain,
            E::Failed(FailureClass::Retryable | FailureClass::Unreachable),
        ) => Ok(stage),
        (S::Prepare | S::Install | S::Uncertain | S::Active, E::Ended) => Ok(S::Retire),

        (S::Retire, E::Done) => Ok(S::Sever),
        (S::Sever, E::Done) => Ok(S::ProveRefused),
        (S::ProveRefused, E::Done) => Ok(S::Remove),
        (S::ProveRefused, E::StillLive) => Ok(S::Retire),
        (S::Remove, E::Done) => Ok(S::AwaitingReview),
        (S::Retire | S::Sever | S::ProveRefused | S::Remove, E::Failed(_) | E::Lost | E::Ended) => Ok(stage),
        (S::Prepare | S::Uncertain, E::Lost) => Ok(stage),

        (S::AwaitingReview, E::Reviewed) => Ok(S::Reviewed),
        _ => Err(crate::process::rotation::IllegalTransitionError),
    }
}

#[cfg(test)]
mod tests;
