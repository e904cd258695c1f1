//! Checks outside of a rotation: what is missing at a target, and whether a login works.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use model::{
    process::attempt::Liveness,
    watch::{Accounts, Survey},
};
use provider_sdk::{Fault, Origin, PreflightIssue, Probe, Provider, Requirements, TEMPORARY_PREFIX};

use super::Tools;
use crate::{
    deadline::timeout,
    task::{Check, TemplateAccess, Trial},
    thread_pool,
};

/// Runs every read-only preflight check, with `within` as the timeout.
pub async fn check(
    check: Check,
    tools: Arc<dyn Tools>,
    within: Duration,
) -> Result<Vec<PreflightIssue>, Fault> {
    let silent = move |_| Fault::unreachable(format!("no answer within {} ms", within.as_millis()));
    let secrets = check.secrets();
    thread_pool::run(secrets, async move { timeout(within, ask(&check, &*tools)).await.map_err(silent)? })
        .await?
}

/// Lists the users that may log in at a target, except temporary ones. Fails if the kind cannot list them.
pub async fn list_logins(
    check: Check,
    tools: Arc<dyn Tools>,
    within: Duration,
) -> Result<Vec<String>, Fault> {
    let silent = move |_| Fault::unreachable(format!("no answer within {} ms", within.as_millis()));
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let mut found = timeout(within, provider.inspector().list_logins()).await.map_err(silent)??;
        found.retain(|name| !name.starts_with(TEMPORARY_PREFIX));
        Ok(found)
    };
    thread_pool::run(secrets, list).await?
}

/// Lists the ids of the values that a target has issued for `account`.
pub async fn list_issued(
    trial: Trial,
    account: String,
    tools: Arc<dyn Tools>,
    within: Duration,
) -> Result<Vec<String>, Fault> {
    let silent = move |_| Fault::unreachable(format!("no answer within {} ms", within.as_millis()));
    let secrets = trial.access.iter().cloned().collect();
    let list = async move {
        let provider = tools.provider(&trial.target, trial.access.as_ref())?;
        timeout(within, provider.issuer().list_keys(&account)).await.map_err(silent)?
    };
    thread_pool::run(secrets, list).await?
}

/// The sessions at a target. With `watched`, its logins too, and the rights of these users and roles. `None` if its kind
/// does not tell.
pub async fn survey(
    check: Check,
    watched: Option<BTreeSet<String>>,
    tools: Arc<dyn Tools>,
    within: Duration,
) -> Result<Option<Survey>, Fault> {
    let silent = move |_| Fault::unreachable(format!("no answer within {} ms", within.as_millis()));
    let secrets = check.secrets();
    let look = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let (sessions, are_sessions_hidden) = match provider.inspector().list_sessions().await {
            Ok(None) => return Ok(None),
            Ok(Some(sessions)) => (sessions, false),
            Err(fault) if fault.class == model::process::attempt::FailureClass::RejectedByTarget => {
                (Vec::new(), true)
            }
            Err(fault) => return Err(fault),
        };
        let Some(watched) = watched else { return Ok(Some(Survey { sessions, accounts: None })) };
        let logins = provider
            .inspector()
            .list_logins()
            .await?
            .into_iter()
            .filter(|name| !name.starts_with(TEMPORARY_PREFIX));
        let rights = provider.inspector().list_rights(&watched).await?;
        let accounts = Accounts { logins: logins.collect(), rights, are_sessions_hidden };
        Ok(Some(Survey { sessions, accounts: Some(accounts) }))
    };
    thread_pool::run(secrets, async move { timeout(within, look).await.map_err(silent)? }).await?
}

async fn ask(check: &Check, tools: &dyn Tools) -> Result<Vec<PreflightIssue>, Fault> {
    let provider = tools.provider(&check.target, check.access.as_ref())?;
    if let Some(template) = &check.template {
        return ask_about_template(&*provider, template).await;
    }
    let wanted = Requirements {
        is_own_login: check.is_own_login,
        strategy: check.strategy.as_ref(),
        break_glass_roles: &check.target.break_glass_roles,
        current: check.login.as_ref(),
        lifetime: check.lifetime,
    };
    let mut found = provider.check(wanted).await?;
    if let (Some(recorded), Some(strategy)) = (&check.recorded, &check.strategy)
        && tools.capabilities(&check.target)?.origin == Origin::Issued
    {
        for account in strategy.usernames() {
            found.extend(super::rotation::unrecorded_obstacle(recorded, account, &*provider).await?);
        }
    }
    if let Some(login) = check.login.as_ref().filter(|_| !check.target.is_manual()) {
        match provider.probe(login).await {
            Probe::Live => {}
            Probe::Admitted(why) => found.push(PreflightIssue::notice(format!(
                "the password of `{}` is accepted, and no session given: {why}",
                login.principal
            ))),
            Probe::Refused(why) => found.push(PreflightIssue::locked_out(format!(
                "the password of `{}` does not log in: {why}",
                login.principal
            ))),
            Probe::Unknown(fault) => return Err(fault),
            Probe::Unasked(why) => found.push(PreflightIssue::notice(why)),
        }
    }
    Ok(found)
}

async fn ask_about_template(
    provider: &dyn Provider,
    template: &TemplateAccess,
) -> Result<Vec<PreflightIssue>, Fault> {
    if let Some(may) = &template.may {
        return provider.temporary_users().check_permissions(may).await;
    }
    // The role has to be there, as for break-glass.
    let roles = std::slice::from_ref(&template.role);
    let mut found =
        provider.check(Requirements { break_glass_roles: roles, ..Requirements::default() }).await?;
    if template.is_confined {
        found.extend(too_wide(provider, &template.role).await?);
    }
    Ok(found)
}

/// Why an autonomous identity gets `role` only by an exception. Each lease asks again, because roles change at the target.
pub(super) async fn too_wide(provider: &dyn Provider, role: &str) -> Result<Option<PreflightIssue>, Fault> {
    Ok(provider.temporary_users().right_to_all_data(role).await?.map(|right| {
        PreflightIssue::refused(format!(
            "`{role}` reaches all data ({right}), and is for an autonomous identity: name the data in `may`, or declare an `exception` with owner, reason and end"
        ))
    }))
}

/// Tries one login, with `within` as the timeout. Returns the result and an explanation.
pub async fn try_login(trial: Trial, tools: Arc<dyn Tools>, within: Duration) -> (Liveness, String) {
    let secrets = trial.access.iter().chain([&trial.login.material]).cloned().collect();
    let tried = thread_pool::run(secrets, async move { attempt(&trial, &*tools, within).await });
    tried.await.unwrap_or_else(|fault| (Liveness::Unknown, fault.message))
}

async fn attempt(trial: &Trial, tools: &dyn Tools, within: Duration) -> (Liveness, String) {
    let provider = match tools.provider(&trial.target, trial.access.as_ref()) {
        Ok(provider) => provider,
        Err(fault) => return (Liveness::Unknown, fault.message),
    };
    match timeout(within, provider.probe(&trial.login)).await {
        Ok(probe) => {
            let found = probe.liveness();
            match probe {
                Probe::Live => (found, String::new()),
                Probe::Admitted(why) | Probe::Refused(why) | Probe::Unasked(why) => (found, why),
                Probe::Unknown(fault) => (found, fault.message),
            }
        }
        Err(_) => (Liveness::Unknown, format!("no answer within {} ms", within.as_millis())),
    }
}
