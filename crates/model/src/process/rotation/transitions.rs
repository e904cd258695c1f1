//! The table of a rotation's legal transitions.

use super::{CompletedStages, RotationOrder, RotationStage};
use crate::process::attempt::{FailureClass, Liveness};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationEvent {
    /// The stage's step took effect.
    Done,
    /// The step did not take effect. `exhausted` means that the policy's attempts are used up.
    Failed { class: FailureClass, exhausted: bool },
    /// The outcome is unknown, or the attempt passed its deadline.
    Lost,
    /// A probe reported on the candidate.
    Probed(Liveness),
    /// A retired version can still log in.
    StillLive { exhausted: bool },
    /// All required receipts are in, or the overlap ended and the policy says to retire.
    Drained,
    /// The overlap ended and the policy says to hold.
    Held,
    /// A person or the policy requested a rollback to the old version.
    AbortRequested,
    /// A person requested that a quarantined rotation continue.
    RetryRequested,
    /// A version was revoked, so the order was reversed.
    Reordered,
    /// A place with a pending retirement is still unreachable.
    PlaceUnreachable,
    /// The old version is still in use.
    InUse,
    /// The step has not failed, but must run again.
    Unfinished,
    /// A rollback found that the old version cannot be restored.
    Irreversible,
    /// The installed candidate no longer works.
    Overwritten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IllegalTransitionError;

/// The state machine of a rotation. Returns the stage that follows `stage` on `event`, and the completed stages.
///
/// # Errors
/// [`IllegalTransitionError`] when the pair is not in the table; the rotation stays as it is.
pub fn transition(
    stage: RotationStage,
    event: RotationEvent,
    order: RotationOrder,
    completed: CompletedStages,
) -> Result<(RotationStage, CompletedStages), IllegalTransitionError> {
    use RotationEvent as E;
    use RotationStage as S;

    let advance = |completed: CompletedStages| Ok((order.next_stage(completed), completed));
    match (stage, event) {
        (
            S::Prepare | S::Install | S::Verify | S::Publish | S::Retire | S::Sever | S::ProveRefused,
            E::Done,
        ) => advance(completed.with(stage)),
        (S::Rollback, E::Done) => Ok((S::Aborted, completed)),
        // There is nothing to drain, because the old version no longer works.
        (S::Rollback, E::Irreversible) if completed.contains(S::Publish) => {
            advance(completed.without(S::Rollback).with(S::Drain))
        }
        (S::Rollback, E::Irreversible) => advance(after_interrupted_rollback(completed)),

        (S::Verify, E::Overwritten) => advance(completed.without(S::Install)),
        (S::Install, E::Lost) => Ok((S::Uncertain, completed.with(S::Uncertain))),
        (working, E::Lost | E::Unfinished) if working.step().is_some() => Ok((stage, completed)),
        (S::Uncertain, E::Probed(Liveness::Live)) => {
            advance(completed.with(S::Install).without(S::Uncertain))
        }
        (S::Uncertain, E::Probed(Liveness::Refused | Liveness::Absent)) => {
            advance(completed.without(S::Uncertain))
        }
        (S::Uncertain, E::Probed(Liveness::Unknown)) => Ok((S::Uncertain, completed)),

        (working, E::Failed { class, exhausted }) if working.step().is_some() => {
            Ok((if should_quarantine(class, exhausted) { S::Quarantined } else { stage }, completed))
        }
        (S::ProveRefused, E::StillLive { exhausted }) => Ok((
            if exhausted { S::Quarantined } else { S::Retire },
            completed.without(S::Retire).without(S::Sever),
        )),

        (S::ProveRefused, E::PlaceUnreachable) => {
            Ok((S::Retire, completed.without(S::Retire).without(S::Sever)))
        }

        (S::Distribute | S::Drain, E::Drained) => advance(completed.with(stage)),
        (S::Drain, E::InUse | E::Unfinished | E::Lost | E::Failed { .. }) => Ok((S::Drain, completed)),
        (S::Drain, E::Held) => Ok((S::Quarantined, completed)),

        (
            S::Prepare
            | S::Install
            | S::Uncertain
            | S::Distribute
            | S::Verify
            | S::Publish
            | S::Drain
            | S::Quarantined,
            E::AbortRequested,
        ) if can_roll_back(stage, order, completed) => Ok(if completed.contains(S::Prepare) {
            (S::Rollback, completed.with(S::Rollback))
        } else {
            (S::Aborted, completed)
        }),
        (S::Quarantined, E::RetryRequested) if completed.contains(S::Rollback) => {
            Ok((S::Rollback, completed))
        }
        (S::Quarantined, E::RetryRequested) => advance(completed),
        (open, E::Reordered) if !open.is_terminal() => advance(if completed.contains(S::Rollback) {
            after_interrupted_rollback(completed)
        } else {
            completed
        }),
        _ => Err(IllegalTransitionError),
    }
}

/// Whether the old version is still intact, so that a rollback is possible.
fn can_roll_back(stage: RotationStage, order: RotationOrder, completed: CompletedStages) -> bool {
    let upcoming = match stage {
        RotationStage::Quarantined if completed.contains(RotationStage::Rollback) => RotationStage::Rollback,
        RotationStage::Quarantined => order.next_stage(completed),
        RotationStage::Prepare
        | RotationStage::Install
        | RotationStage::Uncertain
        | RotationStage::Distribute
        | RotationStage::Verify
        | RotationStage::Publish
        | RotationStage::Drain
        | RotationStage::Retire
        | RotationStage::Sever
        | RotationStage::ProveRefused
        | RotationStage::Rollback
        | RotationStage::Settled
        | RotationStage::Aborted => stage,
    };
    let is_retiring =
        matches!(upcoming, RotationStage::Retire | RotationStage::Sever | RotationStage::ProveRefused);
    matches!(order, RotationOrder::OverlapFirst) && !is_retiring
}

/// The completed stages after a rollback was interrupted or given up. The state of the target is unknown, so the
/// install becomes uncertain and the stages after it are repeated.
const fn after_interrupted_rollback(completed: CompletedStages) -> CompletedStages {
    let completed = completed
        .without(RotationStage::Rollback)
        .without(RotationStage::Verify)
        .without(RotationStage::Publish);
    if completed.contains(RotationStage::Prepare) {
        completed.without(RotationStage::Install).with(RotationStage::Uncertain)
    } else {
        completed
    }
}

const fn should_quarantine(class: FailureClass, exhausted: bool) -> bool {
    match class {
        FailureClass::Retryable => exhausted,
        FailureClass::Unreachable => false,
        FailureClass::RejectedByTarget | FailureClass::WrongCredential | FailureClass::Permanent => true,
    }
}
