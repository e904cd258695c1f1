//! Asks a target whether users and keys that Revolve has ended are enabled again. Their values are erased, so no login
//! is tried.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use model::{evidence::EndedLogin, resource::credential::Strategy};
use provider_sdk::{Fault, KeyRules, Login, Probe, Provider, ValueOrigin};

use super::{StepTools, own_keys};
use crate::{
    deadline::respond_within,
    remote::none_if_unknown,
    task::{RotationContext, StepTask, TargetCheck},
    thread_pool,
};

/// Returns those of the logins that the target shows as enabled, or `None` if it cannot show that. Each credential's
/// logins come with its strategy.
pub async fn find_revived(
    check: TargetCheck,
    credentials: Vec<(Strategy, Vec<EndedLogin>)>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<Vec<EndedLogin>>, Fault> {
    let secrets = check.secrets();
    let query = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let is_issued = tools.capabilities(&check.target)?.origin == ValueOrigin::Issued;
        let admin = check.target.params.get("admin_user").map(|admin| admin.trim());
        // Revolve disables neither the administrative user nor a user that the credential no longer names.
        let own_logins = credentials.iter().flat_map(|(strategy, logins)| {
            logins.iter().filter(move |login| {
                let user = login.principal.as_str();
                // An SSH key is listed as `account/fingerprint`.
                let account = user.split_once('/').map_or(user, |(account, _)| account);
                let users = strategy.usernames();
                Some(user) != admin && (is_issued || users.contains(&user) || users.contains(&account))
            })
        });
        let logins: Vec<_> = own_logins.cloned().collect();
        let accounts = credentials.iter().flat_map(|(strategy, _)| strategy.usernames()).collect();
        let rules = tools.key_rules(&check.target);
        let enabled = enabled_principals(&logins, is_issued.then_some(accounts), rules, &*provider).await?;
        Ok(enabled
            .map(|enabled| logins.into_iter().filter(|login| enabled.contains(&login.principal)).collect()))
    };
    thread_pool::run(secrets, async move { respond_within(within, query).await? }).await?
}

/// Returns the name under which to watch a retired login, if the target shows it as disabled now. Some targets can show
/// that only with certain rights or settings, and the login would otherwise be mistaken for revived. Databases and key
/// services can always show it, so they need no such check.
pub(super) async fn name_to_watch(
    task: &StepTask,
    rotation: &RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
    login: &Login,
) -> Result<Option<String>, Fault> {
    let name = tools.key_name(&task.target, login).unwrap_or_else(|| login.principal.clone());
    if !rotation.proof.keeps_evidence
        || tools.lists_sessions(&task.target)
        || tools.capabilities(&task.target)?.origin == ValueOrigin::Issued
        || rotation.survivor.as_ref().is_some_and(|survivor| survivor.login.principal == name)
    {
        return Ok(None);
    }
    let enabled = match provider.inspector().enabled_users(&[name.clone()].into()).await {
        // The servers that respond show it as disabled.
        Err(fault) if fault.is_partial() => return Ok(Some(name)),
        result => none_if_unknown(result)?,
    };
    Ok(enabled.is_some_and(|enabled| enabled.is_empty()).then_some(name))
}

/// Looks up whether the rotation's revived logins are still enabled, and returns each result as a `Probe`.
pub(super) async fn probe_all<'a>(
    task: &StepTask,
    rotation: &'a RotationContext,
    tools: &dyn StepTools,
    provider: &dyn Provider,
) -> Result<Vec<(&'a EndedLogin, Probe)>, Fault> {
    let (logins, accounts) = (&rotation.proof.revived, rotation.strategy.usernames());
    if logins.is_empty() {
        return Ok(Vec::new());
    }
    let (rules, are_keys) =
        (tools.key_rules(&task.target), tools.capabilities(&task.target)?.origin == ValueOrigin::Issued);
    let (accounts, mut probes) = (are_keys.then_some(accounts), Vec::new());
    // One at a time, because a lookup that finds any enabled user succeeds even if a server could not be read.
    for login in logins {
        let enabled =
            enabled_principals(std::slice::from_ref(login), accounts.clone(), rules, provider).await;
        let probe = match enabled {
            Ok(Some(enabled)) if enabled.contains(&login.principal) => {
                // A key that Revolve leaves to a person must not hold up the credential's rotations.
                let reason = match are_keys {
                    true => own_keys::reason_to_keep_revived(rotation, login, rules, provider).await?,
                    false => None,
                };
                reason.map_or_else(
                    || Probe::Admitted("the target lists it as enabled".to_owned()),
                    Probe::Untestable,
                )
            }
            Ok(Some(_)) => Probe::Refused("the target no longer lists it as enabled".to_owned()),
            Ok(None) => Probe::Untestable(
                "its value is erased, and the target does not show whether it is enabled".to_owned(),
            ),
            // A server that is down must not hold up a replacement.
            Err(fault) if fault.is_partial() => {
                Probe::Untestable(format!("it may still be enabled at {fault}"))
            }
            Err(fault) => return Err(fault),
        };
        probes.push((login, probe));
    }
    Ok(probes)
}

/// The logins are keys of `key_accounts` if those are given, and users otherwise.
async fn enabled_principals(
    logins: &[EndedLogin],
    key_accounts: Option<Vec<&str>>,
    rules: KeyRules,
    provider: &dyn Provider,
) -> Result<Option<BTreeSet<String>>, Fault> {
    let Some(accounts) = key_accounts else {
        return provider
            .inspector()
            .enabled_users(&logins.iter().map(|login| login.principal.clone()).collect())
            .await;
    };
    if rules.replaces_in_place {
        return Ok(None);
    }
    let mut ids = BTreeSet::new();
    for account in accounts {
        ids.extend(own_keys::list_all_ids(account, rules, provider).await?);
    }
    Ok(Some(ids))
}
