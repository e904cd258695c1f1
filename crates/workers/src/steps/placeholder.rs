//! Lets a step delete all keys of an account at a service that refuses to delete the last one.

use model::process::attempt::{PlaceholderKey, Step, StepOutcome, UnfinishedStep};
use provider_sdk::{Fault, KeyInfo, KeyRules, Provider};

use super::{
    keys::{issue_request, list_keys, retire_by_id},
    own_keys,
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
    let ended = ids_ended_by(task.step, rotation, account, &listed, provider).await?;
    let (ending, remaining): (Vec<_>, Vec<_>) = listed.into_iter().partition(|key| ended.contains(&key.id));
    let request = format!("{}-placeholder", own_keys::request_name(rotation, rotation.next_version));
    let is_intended = rotation.placeholder == Some(PlaceholderKey::Intended);
    let placeholder = match (&ending[..], &remaining[..]) {
        ([_, ..], []) if !is_intended => PlaceholderKey::Intended,
        ([_last, others @ ..], []) => {
            // The account may be at its limit of keys, so all but one are deleted first.
            let ids: Vec<String> = others.iter().map(|key| key.id.clone()).collect();
            retire_by_id(&ids, provider).await?;
            let issued = provider.issuer().issue_key(&issue_request(rotation, account, &request)).await?;
            PlaceholderKey::Issued { id: issued.login.principal }
        }
        // An earlier attempt may have issued the placeholder and lost its response. Any other key stays.
        (_, [_]) if is_intended => {
            let lost = own_keys::find_lost(rotation, account, &request, &remaining, provider).await?;
            let Some(id) = lost.into_iter().next() else { return Ok(None) };
            PlaceholderKey::Issued { id }
        }
        _ => return Ok(None),
    };
    Ok(Some(StepOutcome::Unfinished(UnfinishedStep::Placeholder(placeholder))))
}

async fn ids_ended_by(
    step: Step,
    rotation: &RotationContext,
    account: &str,
    listed: &[KeyInfo],
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    if step != Step::Rollback {
        return Ok(rotation.retiring.iter().map(|version| version.login.principal.clone()).collect());
    }
    match &rotation.candidate {
        Some(candidate) if !candidate.login.material.is_empty() => {
            Ok(vec![candidate.login.principal.clone()])
        }
        Some(_) | None => own_keys::find_lost_candidates(rotation, account, listed, provider).await,
    }
}
