//! Rotations: one run of a schedule, as a state machine.
//!
//! ```text
//! due → prepare → install → verify → publish → drain → retire → sever → prove-refused → settled
//!                    └ outcome unknown → probe → install again, or on with verify
//! any step → retry → quarantined        any stage before retire → rollback → aborted
//! ```
//! A revocation reverses the order ([`Order::RevokeFirst`]): retire, sever and prove, then prepare to publish. If a
//! version that was not revoked is still honoured then, the rotation goes on from drain with it.

pub mod by_hand;
pub(super) mod commands;
mod effects;
mod gates;
pub(super) mod inherited;
mod jobs;
pub(super) mod overlap;
pub(super) mod owed;
mod revert;
mod untouched;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    growth::AddedFields,
    mutations::{Mutation, is_mutated},
    name::{ConsumerName, CredentialName, RotationId, ScheduleName},
    process::{
        Process,
        attempt::{FailureClass, Liveness, Progress, Step},
    },
    resource::schedule::RotationPolicy,
    table::Row,
    time::{Span, Time},
};

pub use by_hand::ConfirmStep;
pub use commands::{AbortRotation, RetryRotation};
pub use untouched::TargetChange;

/// One run of a schedule, or one repair after a revocation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub id: RotationId,
    pub credential: CredentialName,
    pub cause: Cause,
    pub order: Order,
    pub from: Option<u32>,
    /// The candidate, once prepared.
    pub to: Option<u32>,
    /// The versions that must die.
    pub retiring: Vec<u32>,
    pub stage: Stage,
    pub passed: CompletedStages,
    pub progress: Progress,
    /// How often a retired version was seen to log in anyway.
    pub refuted: u32,
    /// The event that announced the candidate.
    pub published_revision: Option<u64>,
    /// When the overlap ends whatever consumers do.
    pub drain_until: Option<Time>,
    pub policy: RotationPolicy,
    pub started: Time,
    /// When it reached `settled` or `aborted`.
    pub ended: Option<Time>,
    /// What happened, newest last; bounded.
    pub history: Vec<HistoryEntry>,
    /// Minimum overlap, even if all consumers have switched.
    pub overlap_min: Span,
    /// Until then the overlap lasts in any case.
    pub held_until: Option<Time>,
    /// Whether every required consumer says that it has moved. Then the target is asked whether that is so.
    pub is_acknowledged: bool,
    /// Who was seen to use the old version since the new one was published, for people; empty for nobody.
    pub used_by: String,
    /// Users that a revocation closes although no version has their password.
    pub inherited: Vec<String>,
    /// While it waits for consumer jobs, in `prepare` or `drain`: when that ends at the latest.
    pub job_wait_until: Option<Time>,
    /// Whether it may have changed anything at the target yet.
    pub target_change: TargetChange,
    /// Set while it has changed nothing, and waits for its window or for the end of a freeze.
    pub deferred_until: Option<Time>,
    /// When the old version was last seen in use during the overlap.
    pub last_used: Option<Time>,
    /// Set while an abort moves consumers back to the previous version: those that it waits for. After the rollback step,
    /// `from` and `to` are swapped until the rotation ends.
    pub reverting: Option<BTreeSet<ConsumerName>>,
    /// `overlapMax` has passed, and `drain_until` was extended for gates to close what still uses the old version.
    pub is_closing_gate_connections: bool,
}

impl Row for Rotation {
    type Key = RotationId;
    const TAG: u8 = 7;

    fn added_fields(&self) -> AddedFields {
        AddedFields::default()
            .with(2, &self.overlap_min)
            .with(2, &self.held_until)
            .with(3, &self.is_acknowledged)
            .with(3, &self.used_by)
            .with(3, &self.inherited)
            .with(3, &self.job_wait_until)
            .with(4, &self.target_change)
            .with(4, &self.deferred_until)
            .with(4, &self.last_used)
            .with(4, &self.reverting)
            .with(4, &self.is_closing_gate_connections)
    }
}

impl Rotation {
    /// When it came into its stage.
    #[must_use]
    pub fn last_moved(&self) -> Time {
        self.history.last().map_or(self.started, |passage| passage.at)
    }
}

impl Process for Rotation {
    fn progress(&self) -> &Progress {
        &self.progress
    }

    fn progress_mut(&mut self) -> &mut Progress {
        &mut self.progress
    }

    fn step(&self) -> Option<Step> {
        let is_watched = self.stage == Stage::Drain && self.is_acknowledged;
        let step = if is_watched { Some(Step::Watch) } else { self.stage.step() };
        step.filter(|_| self.job_wait_until.is_none() && self.deferred_until.is_none())
    }

    fn step_timeout(&self) -> Span {
        self.policy.step_timeout
    }

    fn is_over(&self) -> bool {
        self.stage.is_terminal()
    }

    fn is_pressing(&self) -> bool {
        self.cause == Cause::Revoked
    }

    fn changes_at(&self, is_observing: bool) -> Option<Time> {
        let overlap = self.held_until.into_iter().chain(self.drain_until).min();
        let waits_until = self.job_wait_until.into_iter().chain(self.deferred_until).min();
        let next = waits_until.or(overlap.filter(|_| self.stage == Stage::Drain));
        next.filter(|_| !is_observing && !self.is_over())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A schedule fell due at this instant.
    Due {
        schedule: ScheduleName,
        at: Time,
    },
    Triggered {
        schedule: ScheduleName,
    },
    Revoked,
    /// Somebody who knows the value has left.
    Departure,
}

/// The order in which a rotation goes through its stages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// The new version first; the old one dies after the overlap.
    OverlapFirst,
    /// The old version dies now; then a new one is made.
    RevokeFirst,
    /// The old version dies now and none follows.
    RevokeOnly,
}

impl Order {
    fn stages(self) -> &'static [Stage] {
        use Stage::{Drain, Install, Prepare, ProveRefused, Publish, Retire, Sever, Verify};
        match self {
            Self::OverlapFirst if is_mutated(Mutation::RetiredUnverified) => {
                &[Prepare, Install, Drain, Retire, Sever, ProveRefused, Verify, Publish]
            }
            Self::OverlapFirst => &[Prepare, Install, Verify, Publish, Drain, Retire, Sever, ProveRefused],
            Self::RevokeFirst => &[Retire, Sever, ProveRefused, Prepare, Install, Verify, Publish],
            Self::RevokeOnly => &[Retire, Sever, ProveRefused],
        }
    }

    /// The first stage not yet passed, or `Settled`. An install of unknown outcome is probed before it is repeated.
    #[must_use]
    pub fn next(self, passed: CompletedStages) -> Stage {
        let skipped = |stage| stage == Stage::Sever && is_mutated(Mutation::SessionsKept);
        match self.stages().iter().copied().find(|stage| !passed.contains(*stage) && !skipped(*stage)) {
            Some(Stage::Install) if passed.contains(Stage::Uncertain) => Stage::Uncertain,
            Some(stage) => stage,
            None => Stage::Settled,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// A candidate must be generated and sealed.
    Prepare,
    /// The target must be made to honour it.
    Install,
    /// The outcome of an install is unknown.
    Uncertain,
    /// A login with it must succeed.
    Verify,
    /// The stores must be flipped.
    Publish,
    Drain,
    /// The old version must be removed at the target.
    Retire,
    /// Its sessions must be cut.
    Sever,
    /// A login with it must be refused.
    ProveRefused,
    /// Target and stores must go back.
    Rollback,
    Quarantined,
    /// Ended: the old version is proven dead.
    Settled,
    Aborted,
}

impl Stage {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Install => "install",
            Self::Uncertain => "uncertain",
            Self::Verify => "verify",
            Self::Publish => "publish",
            Self::Drain => "drain",
            Self::Retire => "retire",
            Self::Sever => "sever",
            Self::ProveRefused => "prove-refused",
            Self::Rollback => "rollback",
            Self::Quarantined => "quarantined",
            Self::Settled => "settled",
            Self::Aborted => "aborted",
        }
    }

    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Settled | Self::Aborted)
    }

    /// The step a worker must perform in this stage; none while waiting for consumers, a person or nothing.
    #[must_use]
    pub const fn step(self) -> Option<Step> {
        match self {
            Self::Prepare => Some(Step::Prepare),
            Self::Install => Some(Step::Install),
            Self::Uncertain => Some(Step::Probe),
            Self::Verify => Some(Step::Verify),
            Self::Publish => Some(Step::Publish),
            Self::Retire => Some(Step::Retire),
            Self::Sever => Some(Step::Sever),
            Self::ProveRefused => Some(Step::ProveRefused),
            Self::Rollback => Some(Step::Rollback),
            Self::Drain | Self::Quarantined | Self::Settled | Self::Aborted => None,
        }
    }
}

/// The set of stages a rotation has passed. `Uncertain` is in it while an install's outcome is unknown, and
/// `Rollback` from the moment the old version is wanted back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedStages(u16);

impl CompletedStages {
    #[must_use]
    pub const fn with(self, stage: Stage) -> Self {
        Self(self.0 | 1 << stage as u16)
    }

    #[must_use]
    pub const fn without(self, stage: Stage) -> Self {
        Self(self.0 & !(1 << stage as u16))
    }

    #[must_use]
    pub const fn contains(self, stage: Stage) -> bool {
        self.0 & (1 << stage as u16) != 0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The stage's step took effect.
    Done,
    /// The step did not take effect; `exhausted` says that the policy's attempts are used up.
    Failed { class: FailureClass, exhausted: bool },
    /// The outcome is unknown, or the attempt passed its deadline.
    Lost,
    /// A probe reported on the candidate.
    Probed(Liveness),
    /// A version that must be dead still logs in.
    StillLive { exhausted: bool },
    /// All required receipts are in, or the overlap ended and the policy says to retire.
    Drained,
    /// The overlap ended and the policy says to hold.
    Held,
    /// A person, or the policy, wants the old version back.
    AbortRequested,
    /// A person wants a quarantined rotation to go on.
    RetryRequested,
    /// A version was revoked: the order was reversed.
    Reordered,
    /// A place with a pending retirement is still unreachable.
    Unreached,
    /// Somebody still uses the old version.
    InUse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Illegal;

/// The state machine: the stage that follows `stage` upon `event`, and the stages passed by then.
///
/// # Errors
/// [`Illegal`] when the pair is not in the table; the rotation stays as it is.
pub fn transition(
    stage: Stage,
    event: Event,
    order: Order,
    passed: CompletedStages,
) -> Result<(Stage, CompletedStages), Illegal> {
    use Event as E;
    use Stage as S;

    let onward = |passed: CompletedStages| Ok((order.next(passed), passed));
    match (stage, event) {
        (
            S::Prepare | S::Install | S::Verify | S::Publish | S::Retire | S::Sever | S::ProveRefused,
            E::Done,
        ) => onward(passed.with(stage)),
        (S::Rollback, E::Done) => Ok((S::Aborted, passed)),

        (S::Install, E::Lost) => Ok((S::Uncertain, passed.with(S::Uncertain))),
        (working, E::Lost) if working.step().is_some() => Ok((stage, passed)),
        (S::Uncertain, E::Probed(Liveness::Live)) => onward(passed.with(S::Install).without(S::Uncertain)),
        (S::Uncertain, E::Probed(Liveness::Refused | Liveness::Absent)) => {
            onward(passed.without(S::Uncertain))
        }
        (S::Uncertain, E::Probed(Liveness::Unknown)) => Ok((S::Uncertain, passed)),

        (working, E::Failed { class, exhausted }) if working.step().is_some() => {
            Ok((if gives_up(class, exhausted) { S::Quarantined } else { stage }, passed))
        }
        (S::ProveRefused, E::StillLive { exhausted }) => Ok((
            if exhausted { S::Quarantined } else { S::Retire },
            passed.without(S::Retire).without(S::Sever),
        )),

        (S::ProveRefused, E::Unreached) => Ok((S::Retire, passed.without(S::Retire).without(S::Sever))),

        (S::Drain, E::Drained) => onward(passed.with(S::Drain)),
        (S::Drain, E::InUse | E::Lost | E::Failed { .. }) => Ok((S::Drain, passed)),
        (S::Drain, E::Held) => Ok((S::Quarantined, passed)),

        (
            S::Prepare | S::Install | S::Uncertain | S::Verify | S::Publish | S::Drain | S::Quarantined,
            E::AbortRequested,
        ) if can_go_back(stage, order, passed) => Ok(if passed.contains(S::Prepare) {
            (S::Rollback, passed.with(S::Rollback))
        } else {
            (S::Aborted, passed)
        }),
        (S::Quarantined, E::RetryRequested) if passed.contains(S::Rollback) => Ok((S::Rollback, passed)),
        (S::Quarantined, E::RetryRequested) => onward(passed),
        (open, E::Reordered) if !open.is_terminal() => {
            onward(if passed.contains(S::Rollback) { turned_again(passed) } else { passed })
        }
        _ => Err(Illegal),
    }
}

/// Whether the old version is untouched yet, so that it can be gone back to.
fn can_go_back(stage: Stage, order: Order, passed: CompletedStages) -> bool {
    let ahead = match stage {
        Stage::Quarantined if passed.contains(Stage::Rollback) => Stage::Rollback,
        Stage::Quarantined => order.next(passed),
        Stage::Prepare
        | Stage::Install
        | Stage::Uncertain
        | Stage::Verify
        | Stage::Publish
        | Stage::Drain
        | Stage::Retire
        | Stage::Sever
        | Stage::ProveRefused
        | Stage::Rollback
        | Stage::Settled
        | Stage::Aborted => stage,
    };
    let gone = matches!(ahead, Stage::Retire | Stage::Sever | Stage::ProveRefused);
    matches!(order, Order::OverlapFirst) && !gone
}

/// A revocation interrupted a rollback, so the state of the target is unknown: the install is uncertain, and what follows it is
/// done again.
const fn turned_again(passed: CompletedStages) -> CompletedStages {
    let passed = passed.without(Stage::Rollback).without(Stage::Verify).without(Stage::Publish);
    if passed.contains(Stage::Prepare) {
        passed.without(Stage::Install).with(Stage::Uncertain)
    } else {
        passed
    }
}

const fn gives_up(class: FailureClass, exhausted: bool) -> bool {
    match class {
        FailureClass::Retryable => exhausted,
        FailureClass::Unreachable => false,
        FailureClass::RejectedByTarget | FailureClass::WrongCredential | FailureClass::Permanent => true,
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub at: Time,
    pub stage: Stage,
    pub note: String,
}

#[cfg(test)]
mod tests;
