//! Keeps the old login until a test shows that the target accepts the new one, which may have been changed during the
//! overlap, for example by a restore.
//!
//! A value that no place accepts is never set again: a person may have changed, disabled or dropped its user because it has
//! leaked.

use model::{
    process::attempt::{FailureClass, KeepReason, Step, StepFailure, StepOutcome},
    time::Span,
};
use provider_sdk::{Fault, Login, Probe, Provider};

use super::{StepTools, failure_outcome};
use crate::task::{RotationContext, StepTask};

/// The first and the longest pause between tests. Directories and services lock an account after a few failed logins.
const DATABASE_PAUSES: (Span, Span) = (Span::seconds(5), Span::minutes(1));
const OTHER_PAUSES: (Span, Span) = (Span::seconds(30), Span::minutes(30));

/// Returns a failure if the old login has to stay.
pub(super) async fn confirm(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Option<StepOutcome> {
    // The places of a certificate show only what they serve, so its retirement asks the issuer instead.
    if rotation.proof.survivor_doubt.is_none() || task.target.profile().is_certificate {
        return None;
    }
    let (old, new, name) = (rotation.retiring.last()?, rotation.survivor.as_ref()?, &rotation.credential);
    let (ending, staying) = rotation.version_labels();
    let reason = match find_refusal(&new.login, provider).await {
        Ok(refusal) => refusal?,
        Err(_) if task.step != Step::Retire => return None,
        // A test of the old login would only wait for the same unreachable target again.
        Err(fault) if fault.class != FailureClass::Unreachable && is_refused(&old.login, provider).await => {
            return None;
        }
        Err(fault) => {
            let message = format!(
                "the {ending} login is kept, because the test of the {staying} one is inconclusive ({fault}): fix the cause, \
                 or end the {ending} one with `revolve revoke {name}@{} --reason-code superseded`",
                old.number
            );
            return Some(keep_old_value(task, tools, Fault { message, ..fault }, KeepReason::Unconfirmed));
        }
    };
    // If the old login is refused too, either keeping it protects nothing or the test refuses every value.
    if is_refused(&old.login, provider).await {
        return None;
    }
    let message = format!(
        "the {ending} login is kept, because the {staying} one is refused: to replace it, run \
         `revolve revoke {name}@{}` ({reason})",
        new.number
    );
    let failure = StepFailure::new(FailureClass::RejectedByTarget, message);
    let (first, longest) = if tools.lists_sessions(&task.target) { DATABASE_PAUSES } else { OTHER_PAUSES };
    Some(StepOutcome::Failed {
        failure: StepFailure { kept: Some(KeepReason::NewValueRefused), ..failure },
        // The pause grows eightfold with each failure, and reaches the longest one after two.
        retry_after: Span(first.0 * 8_u64.pow(task.failures.min(2))).min(longest),
    })
}

/// The outcome of a retirement or rollback that a check has stopped before it changed anything at the target.
pub(super) fn keep_old_value(
    task: &StepTask,
    tools: &dyn StepTools,
    fault: Fault,
    reason: KeepReason,
) -> StepOutcome {
    let mut outcome = failure_outcome(task, tools, fault);
    if let StepOutcome::Failed { failure, .. } = &mut outcome {
        failure.kept = Some(reason);
    }
    outcome
}

/// Whether a place refuses the login and none accepts it.
pub(super) async fn is_refused(login: &Login, provider: &dyn Provider) -> bool {
    matches!(find_refusal(login, provider).await, Ok(Some(_)))
}

/// Returns the reason if a place refuses the login and none accepts it. Fails if no place does either.
async fn find_refusal(login: &Login, provider: &dyn Provider) -> Result<Option<String>, Fault> {
    let (mut refusal, mut unknown, mut untestable) = (None, None, None);
    for (_, probe) in provider.probe_everywhere(login).await {
        match probe {
            Probe::Live | Probe::Admitted(_) => return Ok(None),
            Probe::Refused(reason) => refusal = Some(reason),
            Probe::Unknown(fault) => unknown = unknown.or(Some(fault)),
            Probe::Untestable(reason) => untestable = Some(Fault::rejected(reason)),
        }
    }
    if refusal.is_some() {
        return Ok(refusal);
    }
    Err(unknown.or(untestable).unwrap_or_else(|| Fault::retryable("there is no place to test it at")))
}
