//! Makes sure that a new value can do what its predecessor could, and no more. A value inherits each aspect of its
//! predecessor's rights, unless the target declares another.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use futures::future::join;
use model::{
    process::attempt::UnfinishedStep,
    resource::{credential::Strategy, target::Target},
};
use provider_sdk::{
    Fault, KeyRights, Login, PreflightIssue, Probe, Provider, RightsComparison, ValueOrigin,
    rights::difference, target::find_target_kind,
};

use super::{StepTools, rotation::candidate};
use crate::{
    deadline::respond_within,
    remote::none_if_unknown,
    task::{LoginProbeRequest, RotationContext, StepTask, TargetCheck},
    thread_pool,
};

/// Reads the rights of a value, if its kind describes them.
pub async fn read_rights(
    request: LoginProbeRequest,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<KeyRights>, Fault> {
    if !comparison_at(&request.target).is_described() {
        return Ok(None);
    }
    thread_pool::run(request.secrets(), async move {
        let provider = tools.provider(&request.target, request.access.as_ref())?;
        respond_within(within, describe(&request.login, &*provider)).await?
    })
    .await?
}

/// Reports how the next value is going to differ from one with `rights`, because the target declares that.
pub fn declared_change(target: &Target, rights: &KeyRights) -> Result<Option<PreflightIssue>, Fault> {
    let declared = declared_at(target)?;
    let known = declared.0.keys().filter(|name| rights.0.contains_key(*name));
    let changes: Vec<_> = known.filter_map(|name| difference(name, rights, &declared)).collect();
    Ok((!changes.is_empty()).then(|| {
        PreflightIssue::notice(format!(
            "the value in use differs from the target's declaration, which takes effect with the next rotation: {}",
            changes.join("; ")
        ))
    }))
}

/// The rights that the next value inherits: those that `current` has now, or else the recorded ones.
pub(super) async fn inherited(
    target: &Target,
    current: Option<&Login>,
    recorded: Option<&KeyRights>,
    provider: &dyn Provider,
) -> Result<Option<KeyRights>, Fault> {
    let live = match current.filter(|_| comparison_at(target).is_described()) {
        Some(login) => describe(login, provider).await?,
        None => None,
    };
    Ok(live.or_else(|| recorded.cloned()))
}

pub(super) async fn of_predecessor(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<KeyRights>, Fault> {
    let current = rotation.current.as_ref().map(|version| &version.login);
    inherited(&task.target, current, rotation.proof.recorded_rights.as_ref(), provider).await
}

/// Compares the candidate with its predecessor, and returns a note. A difference fails the step while the predecessor
/// works. Once that has ended or is about to expire, a value that differs is better than none, and becomes a finding.
pub(super) async fn compare(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<ControlFlow<UnfinishedStep, Option<String>>, Fault> {
    let note = |text: String| Ok(ControlFlow::Continue(Some(text)));
    let is_first =
        rotation.next_version <= 2 && rotation.current.is_none() && rotation.proof.recorded_rights.is_none();
    if !comparison_at(&task.target).is_described() || is_first {
        return Ok(ControlFlow::Continue(None));
    }
    let can_stop =
        rotation.current.is_some() && rotation.strategy.has_overlap() && !rotation.proof.is_about_to_expire;
    let (old, new) = match describe_both(task, rotation, provider).await {
        Ok(Some(both)) => both,
        Ok(None) => {
            return note("rights not compared: those of its predecessor are not known".to_owned());
        }
        Err(fault) if can_stop => return Err(fault),
        Err(fault) => return note(format!("rights not compared: {fault}")),
    };
    let declared = declared_at(&task.target)?;
    let (names, differences): (Vec<_>, Vec<_>) = unexpected_changes(&old, &new, &declared).unzip();
    let differences = differences.join("; ");
    if names.is_empty() {
        let ignored = Vec::from_iter(differences_from(&declared, &new));
        return note(if ignored.is_empty() {
            "its rights are as expected".to_owned()
        } else {
            format!(
                "it has the rights of its predecessor, which differ from the declared ones: {}",
                ignored.join("; ")
            )
        });
    }
    let can_stop = match rotation.current.as_ref().filter(|_| can_stop) {
        Some(old) => !matches!(provider.probe(&old.login).await, Probe::Refused(_)),
        None => false,
    };
    if !can_stop && rotation.proof.must_report_rights {
        return Ok(ControlFlow::Break(UnfinishedStep::OtherRights { difference: differences }));
    }
    if !can_stop {
        return note(format!("it has other rights than expected: {differences}"));
    }
    let fault = Fault::permanent(format!("the new value has other rights than expected: {differences}"));
    let params =
        find_target_kind(&task.target.provider).map_err(Fault::permanent)?.description().params.iter();
    let params = Vec::from_iter(params.map(|param| param.name).filter(|name| names.contains(name)));
    let advice = format!("if that is intended, declare it in the target's `{}`", params.join("` and `"));
    Err(if params.is_empty() { fault } else { fault.with_advice(&advice) })
}

/// The rights of the predecessor and of the candidate, if both are known.
async fn describe_both(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<(KeyRights, KeyRights)>, Fault> {
    let (old, new) =
        join(of_predecessor(task, rotation, provider), describe_new(&candidate(rotation)?.login, provider))
            .await;
    let Some(old) = old?.filter(|old| !old.0.is_empty()) else { return Ok(None) };
    Ok(new?.map(|new| (old, new)))
}

/// The aspects in which `new` is neither like `old` nor as declared, each with its difference.
fn unexpected_changes<'a>(
    old: &'a KeyRights,
    new: &'a KeyRights,
    declared: &'a KeyRights,
) -> impl Iterator<Item = (&'a str, String)> {
    old.0.keys().filter_map(move |name| {
        let change = difference(name, old, new)?;
        let is_declared = declared.0.contains_key(name);
        Some((name.as_str(), if is_declared { difference(name, declared, new)? } else { change }))
    })
}

fn differences_from<'a>(declared: &'a KeyRights, actual: &'a KeyRights) -> impl Iterator<Item = String> {
    let known = declared.0.keys().filter(|name| actual.0.contains_key(*name));
    known.filter_map(move |name| difference(name, declared, actual))
}

/// What a check of a credential says about the rights of its next value.
pub(super) fn check(
    check: &TargetCheck,
    strategy: &Strategy,
    origin: ValueOrigin,
    inherited: Option<&KeyRights>,
) -> Result<Option<PreflightIssue>, Fault> {
    if let Some(rights) = inherited {
        return declared_change(&check.target, rights);
    }
    let reason = match comparison_at(&check.target) {
        RightsComparison::Unknown | RightsComparison::OfAccount if strategy.usernames().len() > 1 => {
            "Revolve cannot see whether both accounts have the same rights"
        }
        RightsComparison::Unknown if origin == ValueOrigin::Issued && !check.target.is_manual() => {
            "Revolve cannot see whether a new key has the same rights as the old one"
        }
        RightsComparison::Described(_) if check.login.is_some() => {
            "those of the value in use could not be read"
        }
        RightsComparison::Unknown
        | RightsComparison::OfAccount
        | RightsComparison::Equal
        | RightsComparison::OfUsers(_)
        | RightsComparison::Described(_) => return Ok(None),
    };
    Ok(Some(PreflightIssue::notice(format!("rights not compared: {reason}"))))
}

/// A target may need a moment to show a new value, so only a worker that is too old gives `None`.
async fn describe_new(login: &Login, provider: &dyn Provider) -> Result<Option<KeyRights>, Fault> {
    let missing = || Fault::retryable("the target does not show the rights of the new value");
    none_if_unknown(
        provider
            .inspector()
            .describe_rights(login)
            .await
            .and_then(|found| found.ok_or_else(missing).map(Some)),
    )
}

async fn describe(login: &Login, provider: &dyn Provider) -> Result<Option<KeyRights>, Fault> {
    let described = none_if_unknown(provider.inspector().describe_rights(login).await);
    described
        .map_err(|fault| fault.with_context(&format!("failed to read the rights of `{}`", login.principal)))
}

fn comparison_at(target: &Target) -> RightsComparison {
    find_target_kind(&target.provider).map(|kind| kind.rights_comparison()).unwrap_or_default()
}

fn declared_at(target: &Target) -> Result<KeyRights, Fault> {
    find_target_kind(&target.provider).map_err(Fault::permanent)?.declared_rights(target)
}

#[cfg(test)]
mod tests {
    use provider_sdk::rights::describe;

    use super::*;

    #[test]
    fn a_change_is_expected_only_as_it_was_declared() {
        for (old, new, declared, expected) in [
            ("a", "a", None, None),
            ("a", "b", Some("b"), None),
            ("a", "a", Some("b"), None),
            ("a", "b", None, Some("`role` is `b` instead of `a`")),
            ("a", "c", Some("b"), Some("`role` is `c` instead of `b`")),
        ] {
            let [old, new, declared] =
                [Some(old), Some(new), declared].map(|role| describe([("role", role.into())]));
            let found = unexpected_changes(&old, &new, &declared).next().map(|(_, text)| text);
            assert_eq!(found.as_deref(), expected);
        }
    }
}
