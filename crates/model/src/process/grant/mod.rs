//! Grants and their state machine: temporary logins for break-glass, envelopes and leases.

pub(super) mod commands;

use serde::{Deserialize, Serialize};

use crate::{
    caps,
    growth::AddedFields,
    name::{GrantId, RevocationId, TargetName},
    process::{
        Process,
        attempt::{FailureClass, Liveness, Progress, Step},
        envelope::{Envelope, ExpiringKey},
        lease::Lease,
    },
    resource::permissions::Permissions,
    sealed::Ciphertext,
    table::Row,
    time::{Span, Time},
};

pub use commands::{ApproveGrant, DenyGrant, EndGrant, RequestGrant, RevealGrant, ReviewGrant};

/// How long one attempt may take; rotations have it in their policy.
const STEP_TIMEOUT: Span = Span::seconds(30);

/// A time-bound permission for a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub id: GrantId,
    /// Who asked, and the only one who is shown the secret.
    pub requester: String,
    pub target: TargetName,
    /// The role at the target that the temporary user becomes a member of, unless it has `may`.
    pub role: String,
    /// For how long, from approval.
    pub duration: Span,
    pub ticket: String,
    pub reason: String,
    pub requested: Time,
    pub stage: GrantStage,
    /// Who approved or denied it, and when.
    pub decided: Option<(String, Time)>,
    /// When it ends whatever happens.
    pub expires: Option<Time>,
    pub principal: Option<String>,
    /// Its secret, bound with [`crate::sealed::associated::grant`]; gone once the end is proven.
    pub sealed: Option<Ciphertext>,
    /// When the secret was shown to the requester: at most once.
    pub revealed: Option<Time>,
    pub progress: Progress,
    /// Why it ended, and when the end began.
    pub ended: Option<(GrantEnd, Time)>,
    /// When a login with it was seen to be refused.
    pub refused: Option<Time>,
    /// The event that announced its end.
    pub ended_revision: Option<u64>,
    /// The revocation that ended it, if one did.
    pub revocation: Option<RevocationId>,
    pub review: Option<Review>,
    /// Why it could not be activated, and what was left behind at the target; bounded.
    pub notes: Vec<String>,
    /// What it is for, if it is not a person's.
    pub lease: Option<Lease>,
    /// Who holds the login in shares, if nobody is shown it.
    pub envelope: Option<Box<Envelope>>,
    /// What its template allowed when it was issued, in place of a role.
    pub may: Option<Box<Permissions>>,
    /// When the target showed that the envelope was opened. Its login works for [`caps::ENVELOPE_GRACE`] more.
    pub opened: Option<Time>,
    /// The first key of the envelope's holders to expire, if one does before the envelope.
    pub expiring_key: Option<Box<ExpiringKey>>,
}

impl Row for Grant {
    type Key = GrantId;
    const TAG: u8 = 11;
    const IN_LEDGER: bool = true;

    fn sealed(&self) -> Option<&Ciphertext> {
        self.sealed.as_ref()
    }

    fn added_fields(&self) -> AddedFields {
        let second = AddedFields::default().with(2, &self.notes).with(2, &self.lease);
        second.with(3, &self.envelope).with(3, &self.may).with(4, &self.opened).with(4, &self.expiring_key)
    }
}

impl Process for Grant {
    fn progress(&self) -> &Progress {
        &self.progress
    }

    fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    fn step(&self) -> Option<Step> {
        self.stage.step()
    }

    fn step_timeout(&self) -> Span {
        STEP_TIMEOUT
    }

    fn is_over(&self) -> bool {
        self.stage.is_terminal()
    }

    fn is_pressing(&self) -> bool {
        true
    }

    fn changes_at(&self, _: bool) -> Option<Time> {
        self.ends_by_itself()
    }
}

impl Grant {
    pub(super) fn asked(
        id: GrantId,
        requester: &str,
        target: &TargetName,
        role: &str,
        duration: Span,
        requested: Time,
    ) -> Self {
        Self {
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
            progress: Progress::default(),
            ended: None,
            refused: None,
            ended_revision: None,
            revocation: None,
            review: None,
            notes: Vec::new(),
            lease: None,
            envelope: None,
            may: None,
            opened: None,
            expiring_key: None,
        }
    }

    /// Whether it permits anything at `now`.
    #[must_use]
    pub fn is_live(&self, now: Time) -> bool {
        matches!(self.stage, GrantStage::Active) && self.expires.is_some_and(|end| now < end)
    }

    /// Whether it is an envelope that lies ready. Nobody has access through it.
    #[must_use]
    pub const fn is_sealed(&self) -> bool {
        self.envelope.is_some() && self.opened.is_none() && matches!(self.stage, GrantStage::Active)
    }

    /// When its opening was noticed, if it is an envelope that was opened.
    #[must_use]
    pub const fn opened_at(&self) -> Option<Time> {
        match (self.opened, &self.ended) {
            (Some(at), _) | (None, &Some((GrantEnd::Opened, at))) => Some(at),
            (None, _) => None,
        }
    }

    /// The instant at which the current stage ends automatically.
    #[must_use]
    pub fn ends_by_itself(&self) -> Option<Time> {
        match self.stage {
            GrantStage::Requested => Some(self.requested.plus(caps::REQUEST_LAPSES_AFTER)),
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
    /// The target showed that the envelope was opened.
    Opened,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Review {
    /// By whom; never the requester.
    pub by: String,
    pub at: Time,
    pub note: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GrantStage {
    Requested,
    /// A secret must be generated and sealed.
    Prepare,
    /// The temporary user must be made.
    Install,
    /// The outcome of that is unknown.
    Uncertain,
    Active,
    /// The temporary user must be refused.
    Retire,
    /// Its sessions must be cut.
    Sever,
    /// A login must be refused.
    ProveRefused,
    /// The temporary user must be removed.
    Remove,
    /// Ended; another person must review it.
    AwaitingReview,
    Reviewed,
    /// Never in force: denied.
    Denied,
    /// Never in force: nobody decided in time.
    Lapsed,
}

impl GrantStage {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Prepare => "prepare",
            Self::Install => "install",
            Self::Uncertain => "uncertain",
            Self::Active => "active",
            Self::Retire => "retire",
            Self::Sever => "sever",
            Self::ProveRefused => "prove-refused",
            Self::Remove => "remove",
            Self::AwaitingReview => "awaiting-review",
            Self::Reviewed => "reviewed",
            Self::Denied => "denied",
            Self::Lapsed => "lapsed",
        }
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
    Refused,
    Lapsed,
    /// The stage's step took effect.
    Done,
    /// The step did not take effect.
    Failed(FailureClass),
    /// The outcome is unknown, or the attempt passed its deadline.
    Lost,
    /// A probe reported on the temporary user.
    Probed(Liveness),
    /// The user that must be dead still logs in.
    StillLive,
    /// It expired, or was ended or revoked.
    Over,
    /// It was reviewed, or needs no review.
    Reviewed,
    /// It may last longer, which the target must know.
    Renewed,
}

/// The state machine of a grant. Its end is never given up: failures on the way out are tried again for ever.
///
/// # Errors
/// [`crate::process::rotation::Illegal`] when the pair is not in the table.
pub fn transition(
    stage: GrantStage,
    event: GrantEvent,
) -> Result<GrantStage, crate::process::rotation::Illegal> {
    use GrantEvent as E;
    use GrantStage as S;

    match (stage, event) {
        (S::Requested, E::Approved) => Ok(S::Prepare),
        (S::Requested, E::Refused) => Ok(S::Denied),
        (S::Requested, E::Lapsed | E::Over) => Ok(S::Lapsed),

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
        (S::Prepare | S::Install | S::Uncertain | S::Active, E::Over) => Ok(S::Retire),

        (S::Retire, E::Done) => Ok(S::Sever),
        (S::Sever, E::Done) => Ok(S::ProveRefused),
        (S::ProveRefused, E::Done) => Ok(S::Remove),
        (S::ProveRefused, E::StillLive) => Ok(S::Retire),
        (S::Remove, E::Done) => Ok(S::AwaitingReview),
        (S::Retire | S::Sever | S::ProveRefused | S::Remove, E::Failed(_) | E::Lost | E::Over) => Ok(stage),
        (S::Prepare | S::Uncertain, E::Lost) => Ok(stage),

        (S::AwaitingReview, E::Reviewed) => Ok(S::Reviewed),
        _ => Err(crate::process::rotation::Illegal),
    }
}

#[cfg(test)]
mod tests;
