//! Keeps the old login while the target refuses the new one, as it does after a restore during the overlap.
//!
//! The refused value is never set again: a person may have changed, disabled or dropped its user because it has leaked.

use std::collections::BTreeSet;

use model::{
    process::attempt::{FailureClass, StepFailure, StepOutcome},
    time::Span,
};
use provider_sdk::{Login, Probe, Provider};

use super::StepTools;
use crate::task::{RotationContext, StepTask, SurvivorDoubt};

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
    let (doubt, new) = (rotation.proof.survivor_doubt?, rotation.survivor.as_ref()?);
    let (old, user) = (&rotation.retiring.last()?.login, &new.login.principal);
    // An independent place gets the new value when the old one is removed there.
    if tools.key_rules(&task.target).has_independent_places {
        return None;
    }
    let (is_database, users) = (tools.lists_sessions(&task.target), BTreeSet::from([user.clone()]));
    // A database that cannot list its users is left to the periodic check.
    if is_database
        && doubt == SurvivorDoubt::Untested
        && matches!(provider.inspector().enabled_users(&users).await, Ok(None))
    {
        return None;
    }
    let reason = find_refusal(&new.login, provider).await?;
    // If the old login is refused too, either keeping it protects nothing or the test refuses every value.
    if find_refusal(old, provider).await.is_some() {
        return None;
    }
    let message = format!(
        "the old login is kept, because the new one is refused: to replace it, run `revolve revoke {}@{}` ({reason})",
        rotation.credential, new.number
    );
    let (first, longest) = if is_database { DATABASE_PAUSES } else { OTHER_PAUSES };
    Some(StepOutcome::Failed {
        failure: StepFailure::new(FailureClass::RejectedByTarget, message),
        // The pause grows eightfold with each failure, and reaches the longest one after two.
        retry_after: Span(first.0 * 8_u64.pow(task.failures.min(2))).min(longest),
    })
}

/// Returns the reason if a place refuses the login and none accepts it.
async fn find_refusal(login: &Login, provider: &dyn Provider) -> Option<String> {
    let mut refusal = None;
    for (_, probe) in provider.probe_everywhere(login).await {
        match probe {
            Probe::Live | Probe::Admitted(_) => return None,
            Probe::Refused(reason) => refusal = Some(reason),
            Probe::Unknown(_) | Probe::Untestable(_) => {}
        }
    }
    refusal
}
