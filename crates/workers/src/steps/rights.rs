//! Makes sure that a new value can do what its predecessor could, and no more.
//!
//! Rights consist of named aspects, such as `scopes`. A new value inherits each aspect from its predecessor, unless the
//! target declares it in the parameter of the same name. Any other change is unexpected.
//!
//! An unexpected change fails the rotation as long as consumers can stay on the predecessor. If they cannot, a value
//! with other rights is better than none, so it is published and the difference becomes a finding.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use futures::future::join;
use model::{
    process::attempt::{KeepReason, StepOutcome, UnfinishedStep},
    resource::{credential::Strategy, target::Target},
};
use provider_sdk::{
    Fault, KeyRights, Login, PreflightIssue, Probe, Provider, RightsComparison, ValueOrigin,
    rights::difference, target::find_target_kind,
};

use super::{StepTools, rotation::candidate, survivor};
use crate::{
    deadline::{respond_within, within_half_of_step},
    remote::{is_unknown_call, none_if_unknown},
    task::{LoginProbeRequest, OpenedVersion, RotationContext, StepTask, TargetCheck},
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
        none_if_unknown(respond_within(within, describe(&request.login, &*provider)).await?)
    })
    .await?
}

/// Reports how the next value is going to differ from one with `rights`, because the target declares that.
pub fn declared_change(target: &Target, rights: &KeyRights) -> Result<Option<PreflightIssue>, Fault> {
    let declared = declared_at(target)?;
    let changes: Vec<_> =
        common_aspects(&declared, rights).filter_map(|name| difference(name, rights, &declared)).collect();
    Ok((!changes.is_empty()).then(|| {
        PreflightIssue::notice(format!(
            "the value in use differs from the target's declaration, which takes effect with the next rotation: {}",
            changes.join("; ")
        ))
    }))
}

/// The rights that the next value inherits: those that `current` has now, or else the recorded ones.
pub(super) async fn read_inherited_rights(
    target: &Target,
    current: Option<&Login>,
    recorded: Option<&KeyRights>,
    provider: &dyn Provider,
) -> Result<Option<KeyRights>, Fault> {
    let live = match current {
        Some(login) if comparison_at(target).is_described() => {
            none_if_unknown(describe(login, provider).await)?
        }
        Some(_) | None => None,
    };
    Ok(live.or_else(|| recorded.cloned()))
}

/// The rights that the candidate of a rotation inherits.
pub(super) async fn read_predecessor_rights(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<KeyRights>, Fault> {
    let current = rotation.current.as_ref().map(|version| &version.login);
    read_inherited_rights(&task.target, current, rotation.proof.recorded_rights.as_ref(), provider).await
}

/// Compares the rights of the candidate with those of its predecessor. `Continue` holds a note for the step's outcome.
/// `Break` makes the cluster record the difference as a finding, after which the step is repeated.
pub(super) async fn compare_with_predecessor(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<ControlFlow<UnfinishedStep, Option<String>>, Fault> {
    if !comparison_at(&task.target).is_described() || is_first_version(rotation) {
        return Ok(ControlFlow::Continue(None));
    }
    let note = |text: String| Ok(ControlFlow::Continue(Some(text)));
    let fallback = fallback_login(rotation);
    let (old, new) = match describe_both(task, rotation, provider).await {
        Ok(Some(both)) => both,
        Ok(None) => {
            return note("rights not compared: those of its predecessor are not known".to_owned());
        }
        Err(fault) if fallback.is_some() => return Err(fault),
        Err(fault) => return note(format!("rights not compared: {fault}")),
    };
    let declared = declared_at(&task.target)?;
    let (aspects, differences): (Vec<_>, Vec<_>) = unexpected_changes(&old, &new, &declared).unzip();
    if aspects.is_empty() {
        return note(describe_expected_rights(&old, &new, &declared));
    }
    let differences = differences.join("; ");
    // Consumers cannot stay on a predecessor that the target already refuses.
    if let Some(login) = fallback
        && !matches!(provider.probe(login).await, Probe::Refused(_))
    {
        return Err(unexpected_rights_fault(&task.target, &aspects, &differences));
    }
    if rotation.proof.must_report_rights {
        return Ok(ControlFlow::Break(UnfinishedStep::OtherRights { difference: differences }));
    }
    note(format!("it has other rights than expected: {differences}"))
}

/// Lists what the old login may do and the new one may not, at a target that compares them itself.
pub(super) async fn find_lost_rights(
    target: &Target,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let Some((old, new)) = versions_to_compare(rotation) else { return Ok(Vec::new()) };
    list_lost_rights(target, &rotation.strategy, (&old.login, &new.login), provider).await.map_err(|fault| {
        fault.with_context(
            "the old login is kept, because its rights could not be compared with the new one's",
        )
    })
}

/// Lists what an application loses when it switches from one login to the other.
async fn list_lost_rights(
    target: &Target,
    strategy: &Strategy,
    (from, to): (&Login, &Login),
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let lost = provider.inspector().find_lost_rights(strategy, from, to).await;
    let is_compared = match comparison_at(target) {
        RightsComparison::OfUsers(_) => from.principal != to.principal,
        RightsComparison::Described(_) => !target.profile().is_certificate,
        RightsComparison::Unknown | RightsComparison::OfAccount | RightsComparison::Equal => false,
    };
    // An older worker may be unable to compare, which matters only if a current one would do so.
    if !is_compared && lost.as_ref().is_err_and(is_unknown_call) {
        return Ok(Vec::new());
    }
    lost
}

/// The old and the new version, if a difference in their rights may keep the old one.
fn versions_to_compare(rotation: &RotationContext) -> Option<(&OpenedVersion, &OpenedVersion)> {
    let (old, new) = (rotation.retiring.last()?, rotation.survivor.as_ref()?);
    let may_keep = rotation.proof.must_match_old_version && !rotation.proof.is_about_to_expire;
    (may_keep && old.number < new.number).then_some((old, new))
}

/// Compares the rights again before the old value ends, because either value may have been edited during the overlap.
/// `lost` is the result of [`find_lost_rights`].
pub(super) async fn confirm_before_retiring(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    lost: Result<Vec<String>, Fault>,
) -> Result<(), (Fault, KeepReason)> {
    let Some((old, new)) = versions_to_compare(rotation) else { return Ok(()) };
    let compared = if needs_descriptions(task, tools) {
        compare_live_rights(&task.target, &old.login, &new.login, provider).await
    } else {
        lost
    };
    let reason = if compared.is_ok() { KeepReason::OtherRights } else { KeepReason::Unconfirmed };
    let fault = match compared {
        Ok(differences) if differences.is_empty() => return Ok(()),
        Ok(differences) => Fault::rejected(format!(
            "the old login is kept, because the new one has other rights ({}): give both the same rights, or end the \
             old one with `revolve revoke {}@{} --reason-code superseded`",
            differences.join("; "),
            rotation.credential,
            old.number
        )),
        Err(fault) => fault,
    };
    // Keeping a value that is already refused protects nothing.
    if survivor::is_refused(&old.login, provider).await { Ok(()) } else { Err((fault, reason)) }
}

/// Compares the rights before a rollback, which must not move applications from a version that works for them to one that
/// has lost rights during the overlap. `Break` holds the outcome of a rollback that has to wait, and `Continue` a note.
pub(super) async fn confirm_before_returning(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> ControlFlow<StepOutcome, Option<String>> {
    let (true, Some(old), Some(new)) =
        (rotation.proof.must_match_new_version, &rotation.current, &rotation.candidate)
    else {
        return ControlFlow::Continue(None);
    };
    let new = &new.login;
    let compare = async {
        if !needs_descriptions(task, tools) {
            return list_lost_rights(&task.target, &rotation.strategy, (new, &old.login), provider)
                .await
                .map(Some);
        }
        let (old, new) = futures::try_join!(describe(&old.login, provider), describe(new, provider))?;
        let (declared, recorded) = (declared_at(&task.target)?, rotation.proof.recorded_rights.as_ref());
        Ok(old.zip(new).map(|(old, new)| changes_of_old_value(&old, &new, recorded, &declared)))
    };
    // If the whole step timed out, nothing would show that the comparison is the cause, and nobody could override it.
    let compared = within_half_of_step(compare).await.flatten();
    let override_step =
        format!("run `revolve rotation abort {} --reason REASON` to return anyway", rotation.credential);
    let (fault, reason) = match compared {
        // Some targets never show the rights of an adopted value, so waiting would not help.
        Ok(None) => {
            let note = "rights not compared: the target does not show those of both versions";
            return ControlFlow::Continue(Some(note.to_owned()));
        }
        Ok(Some(differences)) if differences.is_empty() => return ControlFlow::Continue(None),
        Ok(Some(differences)) => {
            let message = format!(
                "Revolve has not returned to version {}, because it has other rights than the new one: give both the \
                 same rights, or {override_step} ({})",
                old.number,
                differences.join("; ")
            );
            (Fault::permanent(message), KeepReason::OtherRights)
        }
        Err(fault) => {
            let message = format!(
                "Revolve has not returned to version {}, because it could not compare its rights with the new one's: \
                 fix the cause, or {override_step} ({fault})",
                old.number
            );
            (Fault::new(fault.class, message), KeepReason::Unconfirmed)
        }
    };
    // Applications lose nothing by leaving a value that is refused.
    if survivor::is_refused(new, provider).await {
        return ControlFlow::Continue(None);
    }
    ControlFlow::Break(survivor::keep_old_value(task, tools, fault, reason))
}

/// The changes during the overlap, unless it is the new value that has changed since its rights were `recorded`.
fn changes_of_old_value(
    old: &KeyRights,
    new: &KeyRights,
    recorded: Option<&KeyRights>,
    declared: &KeyRights,
) -> Vec<String> {
    let mut edits = recorded.into_iter().flat_map(|recorded| unexpected_changes(recorded, new, declared));
    if edits.next().is_some() { Vec::new() } else { changes_during_overlap(old, new, declared) }
}

/// Whether two values are compared by their descriptions. Independent places may not all have the new value yet, so the
/// provider compares them one by one. The rights of a certificate are signed, and cannot change.
fn needs_descriptions(task: &StepTask, tools: &dyn StepTools) -> bool {
    comparison_at(&task.target).is_described()
        && !tools.key_rules(&task.target).has_independent_places
        && !task.target.profile().is_certificate
}

/// The recorded rights cannot stand in for those of `old`, because by now they are those of `new`.
async fn compare_live_rights(
    target: &Target,
    old: &Login,
    new: &Login,
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let Some(old) = describe(old, provider).await? else { return Ok(Vec::new()) };
    let Some(new) = describe_new(new, provider).await? else { return Ok(Vec::new()) };
    Ok(changes_during_overlap(&old, &new, &declared_at(target)?))
}

/// The unexpected changes, except in aspects whose declaration `old` does not meet. Those were meant to change, and the
/// declaration may have changed again since `new` was issued.
fn changes_during_overlap(old: &KeyRights, new: &KeyRights, declared: &KeyRights) -> Vec<String> {
    unexpected_changes(old, new, declared)
        .filter(|(name, _)| !declared.0.contains_key(*name) || difference(name, declared, old).is_none())
        .map(|(_, text)| text)
        .collect()
}

/// What a check of a credential reports about the rights of its next value: a declared change, or why the rights
/// cannot be compared.
pub(super) fn find_rights_issue(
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

/// Whether the candidate is the credential's first value, and so has no predecessor.
fn is_first_version(rotation: &RotationContext) -> bool {
    // The candidate is already recorded, so `next_version` is 2 while version 1 is verified.
    rotation.next_version <= 2 && rotation.current.is_none() && rotation.proof.recorded_rights.is_none()
}

/// The login on which consumers can stay if the rotation fails. There is none if the candidate has overwritten it, or
/// if it is about to expire.
fn fallback_login(rotation: &RotationContext) -> Option<&Login> {
    if !rotation.strategy.has_overlap() || rotation.proof.is_about_to_expire {
        return None;
    }
    rotation.current.as_ref().map(|version| &version.login)
}

/// The rights of the predecessor and of the candidate, if both are known.
async fn describe_both(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<(KeyRights, KeyRights)>, Fault> {
    let new_login = &candidate(rotation)?.login;
    let (old, new) =
        join(read_predecessor_rights(task, rotation, provider), describe_new(new_login, provider)).await;
    let Some(old) = old?.filter(|old| !old.0.is_empty()) else { return Ok(None) };
    Ok(new?.map(|new| (old, new)))
}

/// The aspects in which `new` is neither like `old` nor as declared, each with a description of its difference.
fn unexpected_changes<'a>(
    old: &'a KeyRights,
    new: &'a KeyRights,
    declared: &'a KeyRights,
) -> impl Iterator<Item = (&'a str, String)> {
    old.0.keys().filter_map(move |name| {
        let from_old = difference(name, old, new)?;
        let is_declared = declared.0.contains_key(name);
        let unexpected = if is_declared { difference(name, declared, new)? } else { from_old };
        Some((name.as_str(), unexpected))
    })
}

/// The note for a candidate without unexpected changes. It may still have inherited an aspect in spite of a declaration.
fn describe_expected_rights(old: &KeyRights, new: &KeyRights, declared: &KeyRights) -> String {
    let ignored: Vec<_> =
        common_aspects(declared, new).filter_map(|name| difference(name, declared, new)).collect();
    if ignored.is_empty() {
        let changes =
            Vec::from_iter(common_aspects(declared, old).filter_map(|name| difference(name, old, new)));
        if changes.is_empty() {
            return "its rights are as expected".to_owned();
        }
        return format!("its rights have changed as the target declares: {}", changes.join("; "));
    }
    format!(
        "it has the rights of its predecessor, which differ from the declared ones: {}",
        ignored.join("; ")
    )
}

/// The fault for unexpected changes in `aspects`. Its advice names those that a parameter of the target can declare.
fn unexpected_rights_fault(target: &Target, aspects: &[&str], differences: &str) -> Fault {
    let all_params = match find_target_kind(&target.provider) {
        Ok(kind) => kind.description().params,
        Err(error) => return Fault::permanent(error),
    };
    let params: Vec<_> =
        all_params.iter().map(|param| param.name).filter(|name| aspects.contains(name)).collect();
    let fault = Fault::permanent(format!("the new value has other rights than expected: {differences}"));
    if params.is_empty() {
        return fault;
    }
    let advice = format!("if that is intended, declare it in the target's `{}`", params.join("` and `"));
    fault.with_advice(&advice)
}

/// The names of the aspects that both have.
fn common_aspects<'a>(first: &'a KeyRights, second: &'a KeyRights) -> impl Iterator<Item = &'a String> {
    first.0.keys().filter(move |name| second.0.contains_key(*name))
}

/// Reads the rights of the candidate. A target may need a moment to show a new value, so missing rights are a retryable
/// fault. Returns `None` only if the worker is too old to know the call.
async fn describe_new(login: &Login, provider: &dyn Provider) -> Result<Option<KeyRights>, Fault> {
    match provider.inspector().describe_rights(login).await {
        Ok(None) => Err(Fault::retryable("the target does not show the rights of the new value")),
        described => none_if_unknown(described),
    }
}

/// Reads the rights of a value. Returns `None` if the target does not show them.
async fn describe(login: &Login, provider: &dyn Provider) -> Result<Option<KeyRights>, Fault> {
    let described = provider.inspector().describe_rights(login).await;
    described
        .map_err(|fault| fault.with_context(&format!("failed to read the rights of `{}`", login.principal)))
}

/// How the target's kind compares rights.
fn comparison_at(target: &Target) -> RightsComparison {
    find_target_kind(&target.provider).map(|kind| kind.rights_comparison()).unwrap_or_default()
}

/// The aspects that the target's parameters set for new values.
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

    #[test]
    fn only_a_change_of_the_old_value_stops_a_rollback() {
        for (old, new, recorded, declared, is_stopped) in [
            ("a", "a", Some("a"), None, false),
            ("b", "a", Some("a"), None, true),
            ("a", "b", Some("a"), None, false),
            ("a", "b", Some("b"), Some("b"), false),
            ("b", "a", None, None, true),
        ] {
            let rights = |role: Option<&str>| describe([("role", role.into())]);
            let recorded = recorded.map(|role| rights(Some(role)));
            let changes = changes_of_old_value(
                &rights(Some(old)),
                &rights(Some(new)),
                recorded.as_ref(),
                &rights(declared),
            );
            assert_eq!(changes.len(), usize::from(is_stopped), "{old} {new} {changes:?}");
        }
    }

    #[test]
    fn a_declared_change_does_not_keep_the_old_value() {
        for (old, new, declared, is_kept) in [
            ("a", "a", None, false),
            ("a", "b", None, true),
            ("a", "b", Some("a"), true),
            ("a", "b", Some("b"), false),
            ("a", "b", Some("c"), false),
        ] {
            let [old, new, declared] =
                [Some(old), Some(new), declared].map(|role| describe([("role", role.into())]));
            let changes = changes_during_overlap(&old, &new, &declared);
            assert_eq!(changes.len(), usize::from(is_kept), "{changes:?}");
        }
    }
}
