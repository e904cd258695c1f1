//! The parts of a rotation that differ at a target that issues the values.

use model::{
    caps,
    process::attempt::{FailureClass, PlaceholderKey, StepOutcome},
    sealed::associated,
    time::Span,
};
use provider_sdk::{
    Fault, IssueRequest, IssueSeverity, IssuedKey, KeyInfo, KeyRights, KeyRules, Login, LoginActivity,
    Material, PreflightIssue, Probe, Provider, Requirements, RetireRequest, preflight::fail_if_blocking,
    rights::find_account_change,
};

use super::{
    StepTools, own_keys, publish, reissued, rights,
    rotation::{bundle, candidate, next_user, preflight_requirements, retire_request, without_effect},
    wait_for_delay,
};
use crate::{
    crash::crash_point,
    remote::none_if_unknown,
    task::{OpenedVersion, RotationContext, StepTask},
};

pub(super) const NEEDS_ADOPTION: &str = "only a working token can issue its successor, and Revolve has none: create a token at \
    the target and adopt it (see `revolve help api-keys`)";

/// Chooses the account for the next key, and checks that Revolve has a record of each of its keys.
pub(super) async fn reserve(
    rotation: &RotationContext,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    if rules.rotates_itself && rotation.current.is_none() {
        return Err(Fault::permanent(NEEDS_ADOPTION));
    }
    let account = next_user(rotation);
    let listed = list_key_ids(account, rules, provider).await?;
    let foreign_keys =
        Vec::from_iter(listed.iter().filter(|id| !rotation.recorded_principals.contains(id)).cloned());
    let is_tolerated = tolerates_foreign_keys(rotation, rules, listed.len());
    let issue = describe_unrecorded(listed, &rotation.recorded_principals, account, rules, provider);
    if !is_tolerated && let Err(fault) = fail_if_blocking(issue.as_slice()) {
        let change =
            format!("remove a deleted key from its list, which still has `{}`", foreign_keys.join("`, `"));
        return wait_for_delay(rotation, rules.refused_after, &change).ok_or(fault);
    }
    Ok(StepOutcome::Reserved { principal: account.to_owned(), foreign_keys })
}

/// If Revolve has no key to serve, other keys must not hold up the replacement, provided that there is room for it.
fn tolerates_foreign_keys(rotation: &RotationContext, rules: KeyRules, key_count: usize) -> bool {
    let proof = &rotation.proof;
    let is_urgent = rotation.current.is_none()
        && (proof.expects_replacement || proof.is_current_lost)
        && proof.keeps_evidence;
    is_urgent && key_count < rules.max_keys.unwrap_or(caps::MAX_LIST_ENTRIES)
}

/// Reports the values of `account` that Revolve has not issued. They block a rotation.
pub(super) async fn check_unrecorded_keys(
    recorded: &[String],
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<PreflightIssue>, Fault> {
    Ok(describe_unrecorded(list_key_ids(account, rules, provider).await?, recorded, account, rules, provider))
}

fn describe_unrecorded(
    listed: Vec<String>,
    recorded: &[String],
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Option<PreflightIssue> {
    let (known, unrecorded): (Vec<_>, Vec<_>) = listed.into_iter().partition(|id| recorded.contains(id));
    let removals: Vec<_> =
        unrecorded.iter().filter_map(|id| provider.issuer().removal_command(account, id)).collect();
    let advice = if rules.keeps_last && known.is_empty() {
        "the target does not delete the last one, so take one over with `adoptPassword`"
    } else {
        "check that no application or other credential uses them, and remove them at the target"
    };
    (!unrecorded.is_empty()).then(|| PreflightIssue {
        severity: IssueSeverity::Missing,
        message: format!(
            "`{account}` has values that Revolve has no record of: `{}`; {advice}",
            unrecorded.join("`, `")
        ),
        fix: (!removals.is_empty()).then(|| removals.join("; ")),
    })
}

/// Lists the keys that can be left behind. A value that the next one overwrites is not among them.
pub(super) async fn list_keys(
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Vec<KeyInfo>, Fault> {
    if rules.replaces_in_place && !rules.rotates_itself {
        return Ok(Vec::new());
    }
    provider.issuer().list_keys(account).await
}

pub(super) async fn list_key_ids(
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    Ok(list_keys(account, rules, provider).await?.into_iter().map(|key| key.id).collect())
}

/// The ids of an account's keys while a candidate is being issued.
#[derive(Default)]
struct AccountKeys {
    recorded: Vec<String>,
    /// Issued by this rotation, without a secret that Revolve still has.
    lost: Vec<String>,
    /// Not known to be Revolve's.
    foreign: Vec<String>,
}

async fn classify_keys(
    rotation: &RotationContext,
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<AccountKeys, Fault> {
    let listed = list_keys(account, rules, provider).await?;
    let lost = own_keys::find_lost_candidates(rotation, account, &listed, provider).await?;
    let mut keys = AccountKeys::default();
    for key in listed {
        if rotation.recorded_principals.contains(&key.id) {
            keys.recorded.push(key.id);
            continue;
        }
        let is_discarded = match &rotation.candidate {
            Some(candidate) if candidate.login.principal == key.id => {
                own_keys::reason_to_keep(rotation, candidate, rules, provider).await?.is_none()
            }
            Some(_) | None => false,
        };
        if is_discarded || lost.contains(&key.id) {
            keys.lost.push(key.id);
        } else {
            keys.foreign.push(key.id);
        }
    }
    Ok(keys)
}

fn describe_deleted(ids: &[String]) -> Option<String> {
    (!ids.is_empty()).then(|| {
        format!("deleted `{}`, which appeared after a request with an unknown outcome", ids.join("`, `"))
    })
}

/// Deletes the keys that an aborted rotation has lost. Returns notes on those, and on the keys of others.
pub(super) async fn retire_lost_keys(
    rotation: &RotationContext,
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Vec<String>, Fault> {
    let AccountKeys { lost, foreign, .. } = classify_keys(rotation, account, rules, provider).await?;
    retire_by_id(&lost, provider).await?;
    let kept = (!foreign.is_empty())
        .then(|| format!("kept `{}`, of which Revolve has no record", foreign.join("`, `")));
    Ok(describe_deleted(&lost).into_iter().chain(kept).collect())
}

/// Deletes the lost keys that the target had not listed yet when the candidate was issued again. A failure only yields a
/// note, because nobody has their secrets.
pub(super) async fn retire_late_keys(
    rotation: &RotationContext,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Option<String> {
    // Applications may be using a marked key that a restore has lost.
    if rotation.candidate.is_none() || !rotation.proof.may_have_lost_key || rotation.proof.is_current_lost {
        return None;
    }
    let retired = async {
        let account = next_user(rotation);
        let listed = list_keys(account, rules, provider).await?;
        let lost = own_keys::find_lost_candidates(rotation, account, &listed, provider).await?;
        retire_by_id(&lost, provider).await?;
        Ok::<_, Fault>(describe_deleted(&lost))
    };
    retired.await.unwrap_or_else(|fault| Some(format!("the key of a lost response may remain: {fault}")))
}

/// Fails if the account has keys that Revolve has never held. They may be in use by others, so a person has to end them.
pub(super) async fn require_no_unrecorded_keys(
    rotation: &RotationContext,
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    match check_unrecorded_keys(&rotation.recorded_principals, account, rules, provider).await? {
        Some(issue) => Err(Fault::permanent(issue.message)),
        None => Ok(()),
    }
}

pub(super) async fn retire_by_id(ids: &[String], provider: &dyn Provider) -> Result<(), Fault> {
    for id in ids {
        provider
            .retire(&RetireRequest { login: &Login::new(id, Material::default()), survivor: None })
            .await?;
    }
    Ok(())
}

pub(super) async fn issue(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<StepOutcome, Fault> {
    let (reserved, rules) = (candidate(rotation)?, tools.key_rules(&task.target));
    // The principal is normally the account, but is the id of the first key if the candidate is being issued again.
    let is_account = rotation.strategy.usernames().contains(&reserved.login.principal.as_str());
    let account = if is_account { &reserved.login.principal } else { next_user(rotation) };
    if rules.rotates_itself {
        check_current_can_issue(rotation, provider).await.map_err(without_effect)?;
    }
    let inherited = check_inherited_rights(task, rotation, provider).await.map_err(without_effect)?;
    let sample = bundle(task, rotation, reserved)?;
    for placement in &rotation.placements {
        let checked = async {
            let store = publish::open_protected_store(task, rotation, placement, tools).await?;
            store.check(&placement.path, &sample).await
        };
        publish::prepare_store(task, rotation, placement, checked).await?;
    }
    let (mut deleted_keys, last_key) =
        make_room(rotation, account, rules, provider).await.map_err(without_effect)?;
    let key = own_keys::request_name(rotation, reserved.number);
    let request = IssueRequest { inherited: inherited.as_ref(), ..issue_request(rotation, account, &key) };
    let issued = provider.issuer().issue_key(&request).await;
    let IssuedKey { login, expires } = issued.map_err(|fault| match describe_deleted(&deleted_keys) {
        Some(note) => fault.with_advice(&note),
        None => fault,
    })?;
    crash_point!("install.issued");
    let sealed = task.seal(&login.material, &associated::version(&rotation.credential, reserved.number))?;
    Box::pin(reissued::check_is_new(task, rotation, (&login, &sealed), provider)).await?;
    // If this fails, the new key stays unrecorded, as after a lost response.
    retire_by_id(last_key.as_slice(), provider).await.map_err(Fault::response_lost)?;
    deleted_keys.extend(last_key.filter(|id| !rotation.recorded_principals.contains(id)));
    Ok(StepOutcome::Issued { principal: login.principal, sealed, expires, deleted_keys })
}

/// Runs the preflight check, and returns the rights that the next key inherits. If the target rejects them and
/// there is no current key, a key with other rights is better than none. That key still inherits each aspect that the
/// target accepts, because some aspects are restrictions.
async fn check_inherited_rights(
    task: &StepTask,
    rotation: &RotationContext,
    provider: &dyn Provider,
) -> Result<Option<KeyRights>, Fault> {
    let inherited = rights::read_predecessor_rights(task, rotation, provider).await?;
    check_account_of_replacement(rotation, inherited.as_ref(), provider).await?;
    let requirements = preflight_requirements(rotation);
    let checked = provider.preflight(Requirements { inherited: inherited.as_ref(), ..requirements }).await;
    let Err(fault) = checked else { return Ok(inherited) };
    let may_fall_back =
        rotation.current.is_none() && inherited.is_some() && fault.class == FailureClass::RejectedByTarget;
    if !may_fall_back || provider.preflight(requirements).await.is_err() {
        return Err(fault);
    }
    let mut kept = KeyRights::default();
    for (name, value) in inherited.unwrap_or_default().0 {
        kept.0.insert(name.clone(), value);
        let checked = provider.preflight(Requirements { inherited: Some(&kept), ..requirements }).await;
        match checked {
            Err(fault) if fault.class == FailureClass::RejectedByTarget => drop(kept.0.remove(&name)),
            checked => checked?,
        }
    }
    Ok((!kept.0.is_empty()).then_some(kept))
}

/// A key with other rights is better than none, but a key of another account is not. While there is a current key, the
/// preflight check compares the accounts.
async fn check_account_of_replacement(
    rotation: &RotationContext,
    inherited: Option<&KeyRights>,
    provider: &dyn Provider,
) -> Result<(), Fault> {
    if rotation.current.is_some() || !rotation.proof.expects_replacement {
        return Ok(());
    }
    match find_account_change(provider.inspector(), &rotation.strategy, inherited).await? {
        Some(change) => Err(Fault::rejected(format!(
            "{change}: undo the rename or update the target; to use that account instead, revoke the credential \
             with `--reason-code cessation-of-operation`, and then rotate it"
        ))),
        None => Ok(()),
    }
}

pub(super) fn issue_request<'a>(
    rotation: &'a RotationContext,
    account: &'a str,
    idempotency_key: &'a str,
) -> IssueRequest<'a> {
    IssueRequest {
        account,
        idempotency_key,
        current: rotation.current.as_ref().map(|version| &version.login),
        // The key is valid for a quarter longer than needed, or its approaching expiry would start every rotation early.
        lifetime: rotation.lifetime.map(|lifetime| Span(lifetime.0 + lifetime.0 / 4)),
        needed_until: rotation.needed_until,
        inherited: rotation.proof.recorded_rights.as_ref(),
        dropped_roots: &rotation.proof.dropped_roots,
    }
}

/// Some services treat a rotation with a replaced token as theft, so the token is tested first.
async fn check_current_can_issue(rotation: &RotationContext, provider: &dyn Provider) -> Result<(), Fault> {
    let current = rotation.current.as_ref().ok_or_else(|| Fault::permanent(NEEDS_ADOPTION))?;
    match provider.probe(&current.login).await {
        Probe::Refused(_) => Err(Fault::permanent(describe_lost_token(&current.login))),
        Probe::Unknown(fault) => Err(fault),
        Probe::Live | Probe::Admitted(_) | Probe::Untestable(_) => Ok(()),
    }
}

pub(super) fn describe_lost_token(login: &Login) -> String {
    format!(
        "`{}` no longer works; if it was rotated, its successor is lost and must be revoked at the target; {NEEDS_ADOPTION}",
        login.principal
    )
}

/// Deletes the placeholder and the keys whose secrets were lost. Returns the lost keys that it has deleted, and a key that
/// can only be deleted once there is another.
async fn make_room(
    rotation: &RotationContext,
    account: &str,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<(Vec<String>, Option<String>), Fault> {
    let is_placeholder =
        |key: &String| matches!(&rotation.placeholder, Some(PlaceholderKey::Issued { id }) if id == key);
    let AccountKeys { recorded, lost, foreign } = classify_keys(rotation, account, rules, provider).await?;
    let (mut unused, mut in_use): (Vec<_>, Vec<_>) = recorded.into_iter().partition(is_placeholder);
    unused.extend(lost);
    in_use.extend(foreign);
    if !tolerates_foreign_keys(rotation, rules, in_use.len()) {
        let issue =
            describe_unrecorded(in_use.clone(), &rotation.recorded_principals, account, rules, provider);
        fail_if_blocking(issue.as_slice())?;
    }
    if let Some(max) = rules.max_keys.filter(|max| in_use.len() >= *max && !rules.replaces_in_place) {
        return Err(Fault::rejected(format!(
            "`{account}` has `{}`, and the target allows only {max} keys: revoke an old version first",
            in_use.join("`, `")
        )));
    }
    let last_key = unused.pop_if(|_| rules.keeps_last && in_use.is_empty());
    retire_by_id(&unused, provider).await?;
    unused.retain(|id| !is_placeholder(id));
    Ok((unused, last_key))
}

/// Whether issuing the candidate ends the version in use.
pub(super) const fn overwrites_current(rotation: &RotationContext, rules: KeyRules) -> bool {
    rules.replaces_in_place && !rotation.strategy.has_overlap() && rotation.current.is_some()
}

/// Retiring ends whichever value the account has now, so it is skipped if `version` has already been replaced.
pub(super) async fn retire_in_place(
    rotation: &RotationContext,
    version: &OpenedVersion,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<String, Fault> {
    let name = &version.login.principal;
    let has_replaced = |survivor: &OpenedVersion| {
        survivor.number > version.number
            && (!rotation.strategy.has_overlap() || survivor.login.principal == *name)
    };
    if rotation.survivor.as_ref().is_some_and(has_replaced) {
        return Ok(format!("the new value has replaced that of `{name}`"));
    }
    // A refusal proves nothing about a value that may not have started to work.
    if rules.usable_after == Span(0) && matches!(provider.probe(&version.login).await, Probe::Refused(_)) {
        let advice = if rules.rotates_itself {
            "; if someone else rotated it, revoke its successor at the target"
        } else {
            ""
        };
        return Ok(format!("`{name}` is already refused{advice}"));
    }
    provider.retire(&retire_request(rotation, version)).await
}

/// Reads a key's last use from the list. Looking it up by its value would count as a use.
pub(super) async fn reported_activity(
    rotation: &RotationContext,
    login: &Login,
    provider: &dyn Provider,
) -> Result<LoginActivity, Fault> {
    let mut reports_use = rotation.last_used.is_some();
    let find = |keys: Vec<KeyInfo>| keys.into_iter().find(|key| key.id == login.principal);
    for account in rotation.strategy.usernames() {
        let mut key = find(provider.issuer().list_keys(account).await?);
        // The list's filter can hide a key that was adopted or renamed.
        if key.is_none()
            && let Some(keys) = none_if_unknown(provider.issuer().list_key_usage(account).await)?
        {
            (key, reports_use) = (find(keys), true);
        }
        let Some(key) = key else { continue };
        return Ok(match key.last_used {
            Some(used_at) if used_at > rotation.watched_since => {
                LoginActivity::Active("the target reports recent use".to_owned())
            }
            Some(_) => LoginActivity::Idle,
            None => LoginActivity::Unsupported,
        });
    }
    if !reports_use {
        return Ok(LoginActivity::Unsupported);
    }
    // Only a refusal shows that a missing key has expired or was deleted.
    match provider.probe(login).await {
        Probe::Refused(_) => Ok(LoginActivity::Idle),
        Probe::Unknown(fault) => Err(fault),
        Probe::Live | Probe::Admitted(_) | Probe::Untestable(_) => Ok(LoginActivity::Active(
            "its use is unknown, because the target neither lists nor refuses it".to_owned(),
        )),
    }
}
