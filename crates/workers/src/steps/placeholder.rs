//! Lets a step delete all keys of an account at a service that refuses to delete the last one.

use model::process::attempt::{PlaceholderKey, Step, StepOutcome, UnfinishedStep};
use provider_sdk::{Fault, KeyInfo, KeyRules, Provider};

use super::{
    keys::{issue_request, list_keys, retire_by_id},
    rotation::next_user,
};
use crate::task::{RotationContext, StepTask};

/// Issues a placeholder if the step would leave the account without a key. The first attempt returns the intent, and the
/// next one the id. Each is committed before the step continues, so that a key that a person created earlier is not
/// mistaken for the placeholder.
pub(super) async fn issue_if_needed(
    task: &StepTask,
    rotation: &RotationContext,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<StepOutcome>, Fault> {
    // A new placeholder may not be listed yet, so the list is read again only if an attempt of this step has failed.
    let is_issued = matches!(rotation.placeholder, Some(PlaceholderKey::Issued { .. })) && task.failures == 0;
    if !rules.keeps_last || is_issued {
        return Ok(None);
    }
    let account = next_user(rotation);
    let listed = list_keys(account, rules, provider).await?;
    let (ending, remaining): (Vec<_>, Vec<_>) =
        listed.into_iter().partition(|key| is_ended_by(task.step, rotation, key));
    let is_intended = rotation.placeholder == Some(PlaceholderKey::Intended);
    let placeholder = match (&ending[..], &remaining[..]) {
        ([_, ..], []) if !is_intended => PlaceholderKey::Intended,
        ([_last, others @ ..], []) => {
            // The account may be at its limit of keys, so all but one are deleted first.
            let ids: Vec<String> = others.iter().map(|key| key.id.clone()).collect();
            retire_by_id(&ids, provider).await?;
            let key = format!("{}-{}-placeholder", rotation.credential, rotation.next_version);
            let issued = provider.issuer().issue_key(&issue_request(rotation, account, &key)).await?;
            PlaceholderKey::Issued { id: issued.login.principal }
        }
        // An earlier attempt has issued the placeholder, but its response was lost.
        (_, [lost])
            if is_intended
                && !rotation.recorded_principals.contains(&lost.id)
                && lost.last_used.is_none() =>
        {
            PlaceholderKey::Issued { id: lost.id.clone() }
        }
        _ => return Ok(None),
    };
    Ok(Some(StepOutcome::Unfinished(UnfinishedStep::Placeholder(placeholder))))
}

fn is_ended_by(step: Step, rotation: &RotationContext, key: &KeyInfo) -> bool {
    let (versions, ends_unrecorded) = if step == Step::Rollback {
        (
            rotation.candidate.as_slice(),
            rotation.proof.may_have_lost_key
                && key.last_used.is_none()
                && rotation.candidate.iter().any(|version| version.login.material.is_empty()),
        )
    } else {
        (&rotation.retiring[..], !rotation.inherited.is_empty())
    };
    versions.iter().any(|version| version.login.principal == key.id)
        || (ends_unrecorded && !rotation.recorded_principals.contains(&key.id))
}
