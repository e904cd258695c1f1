//! Checks outside of a rotation: what is missing at a target, and whether a login works.
//!
//! - Every check is read-only and has a timeout. A problem that a preflight check finds is returned as an issue,
//!   whereas a `Fault` means that the check could not be completed.
//! - A lease template is checked only for its permissions or its role. A confined role must not have access to all
//!   data.
//! - Otherwise the provider's requirements are checked, then inherited rights, unrecorded keys and the current login.
//! - A refused login is reported as a lockout. One that is untestable, or accepted without a session, is only a notice.
//!   The preflight check does not try the login of a manual target.
//! - Lists of logins leave out temporary users.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use model::{
    features::misuse::{TargetAccounts, TargetSession, TargetSurvey},
    process::attempt::Liveness,
    resource::target::Target,
    time::Time,
};
use provider_sdk::{
    Fault, Inspector, Material, PartialRead, PreflightIssue, Probe, Provider, Requirements, RightsByName,
    TEMPORARY_PREFIX, ValueOrigin, preflight::fail_if_blocking,
};

use super::{StepTools, keys, rights};
use crate::{
    deadline::respond_within,
    placement::StorePlacement,
    remote::none_if_unknown,
    task::{LoginProbeRequest, TargetCheck, TemplateAccess},
    thread_pool,
};

const NO_LOGIN: &str = "there is no login to test";

#[derive(Debug)]
pub struct TargetCheckReport {
    pub issues: Vec<PreflightIssue>,
    /// Why the login was not tested. `None` if the target has accepted or refused it.
    pub untested_reason: Option<String>,
}

/// Runs every read-only preflight check, with `within` as the timeout.
pub async fn check(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Vec<PreflightIssue>, Fault> {
    Ok(check_with_report(check, tools, within).await?.issues)
}

/// Like [`check`], for a caller that must know whether the login was tested.
pub async fn check_with_report(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<TargetCheckReport, Fault> {
    let secrets = check.secrets();
    thread_pool::run(secrets, async move { respond_within(within, run_checks(&check, &*tools)).await? })
        .await?
}

/// Asks a target when the administrative secret expires.
pub async fn read_access_expiry(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<Time>, Fault> {
    thread_pool::run(check.secrets(), async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        none_if_unknown(respond_within(within, provider.inspector().access_expiry()).await?)
    })
    .await?
}

/// Asks a store when Revolve's access to it expires.
pub async fn read_store_access_expiry(
    placement: StorePlacement,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<Time>, Fault> {
    let secrets = Vec::from_iter(placement.access.clone().map(Material::from));
    let read = async move { tools.store(&placement).await?.access_expiry().await };
    thread_pool::run(secrets, async move { respond_within(within, read).await? }).await?
}

/// Lists the users that may log in at a target, except temporary ones. Fails if the kind cannot list them.
pub async fn list_logins(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Vec<String>, Fault> {
    let secrets = check.secrets();
    let list = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let mut logins = respond_within(within, provider.inspector().list_logins()).await??;
        logins.retain(|name| !name.starts_with(TEMPORARY_PREFIX));
        Ok(logins)
    };
    thread_pool::run(secrets, list).await?
}

/// Lists the rights of these users, and leaves out those that do not exist.
pub async fn list_user_rights(
    target: Target,
    access: Option<Material>,
    users: BTreeSet<String>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<RightsByName, Fault> {
    thread_pool::run(Vec::from_iter(access.clone()), async move {
        let provider = tools.provider(&target, access.as_ref())?;
        respond_within(within, provider.inspector().list_rights(&users)).await?
    })
    .await?
}

/// Lists pairs of a user and a database that it uses.
pub async fn list_user_databases(
    check: TargetCheck,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Vec<(String, String)>, Fault> {
    thread_pool::run(check.secrets(), async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let pairs = respond_within(within, provider.inspector().list_user_databases()).await?;
        Ok(none_if_unknown(pairs.map(Some))?.unwrap_or_default())
    })
    .await?
}

/// Lists the sessions at a target. With `watched`, also lists its logins and the rights of those users and roles.
/// Returns `None` if this kind of target does not report sessions.
pub async fn survey_target(
    check: TargetCheck,
    watched: Option<BTreeSet<String>>,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> Result<Option<PartialRead<TargetSurvey>>, Fault> {
    let secrets = check.secrets();
    let collect = async move {
        let provider = tools.provider(&check.target, check.access.as_ref())?;
        let inspector = provider.inspector();
        let (read, is_listing_denied) = match survey_sessions(inspector).await {
            Ok(None) => return Ok(None),
            Ok(Some(read)) => (read, false),
            Err(fault) if fault.class == model::process::attempt::FailureClass::RejectedByTarget => {
                (PartialRead::complete(Vec::new()), true)
            }
            Err(fault) => return Err(fault),
        };
        // The fault is made retryable, because Revolve can still manage the users if a replica only hides its sessions.
        let unread = read.unread.map(Fault::into_retryable);
        let mut found = TargetSurvey { sessions: read.found, accounts: None };
        let Some(watched) = watched else { return Ok(Some(PartialRead { found, unread })) };
        let users = match none_if_unknown(inspector.survey_users(&watched).await)? {
            Some(users) => users,
            None => PartialRead::complete((
                inspector.list_logins().await?,
                inspector.list_rights(&watched).await?,
            )),
        };
        let (logins, rights) = users.found;
        found.accounts = Some(TargetAccounts {
            logins: logins.into_iter().filter(|name| !name.starts_with(TEMPORARY_PREFIX)).collect(),
            rights,
            are_sessions_hidden: is_listing_denied || unread.is_some(),
            is_partial: users.unread.is_some(),
        });
        Ok(Some(PartialRead { found, unread: users.unread.or(unread) }))
    };
    thread_pool::run(secrets, async move { respond_within(within, collect).await? }).await?
}

/// Falls back to `list_sessions` if the provider or its worker does not support `survey_sessions`.
pub(super) async fn survey_sessions(
    inspector: &dyn Inspector,
) -> Result<Option<PartialRead<Vec<TargetSession>>>, Fault> {
    match none_if_unknown(inspector.survey_sessions().await)? {
        Some(read) => Ok(Some(read)),
        None => Ok(inspector.list_sessions().await?.map(PartialRead::complete)),
    }
}

async fn run_checks(check: &TargetCheck, tools: &dyn StepTools) -> Result<TargetCheckReport, Fault> {
    let provider = tools.provider(&check.target, check.access.as_ref())?;
    if let Some(template) = &check.template {
        let issues = check_template(&*provider, template).await?;
        return Ok(TargetCheckReport { issues, untested_reason: Some(NO_LOGIN.to_owned()) });
    }
    let recorded = check.recorded_rights.as_ref();
    let inherited =
        rights::read_inherited_rights(&check.target, check.login.as_ref(), recorded, &*provider).await;
    let requirements = Requirements {
        inherited: inherited.as_ref().map_or(recorded, Option::as_ref),
        is_own_login: check.is_own_login,
        strategy: check.strategy.as_ref(),
        break_glass_roles: &check.target.break_glass_roles,
        current: check.login.as_ref(),
        candidate: check.candidate.as_ref(),
        lifetime: check.lifetime,
        ..Requirements::default()
    };
    let mut issues = provider.check(requirements).await?;
    match (&inherited, &check.strategy) {
        (Ok(inherited), Some(strategy)) => {
            let origin = tools.capabilities(&check.target)?.origin;
            issues.extend(rights::find_rights_issue(check, strategy, origin, inherited.as_ref())?);
        }
        // The provider has already reported a blocking issue, whose message has the cause and the fix.
        (Err(_), _) if fail_if_blocking(&issues).is_err() => {}
        (Err(fault), _) => issues.push(PreflightIssue::blocking(fault.message.clone())),
        (Ok(_), None) => {}
    }
    if let (Some(recorded), Some(strategy)) = (&check.recorded, &check.strategy)
        && tools.capabilities(&check.target)?.origin == ValueOrigin::Issued
    {
        let rules = tools.key_rules(&check.target);
        if rules.rotates_itself && recorded.is_empty() {
            issues.push(PreflightIssue::blocking(keys::NEEDS_ADOPTION));
        }
        for account in strategy.usernames() {
            issues.extend(keys::check_unrecorded_keys(recorded, account, rules, &*provider).await?);
        }
    }
    let untested_reason = check_login(check, &*provider, &mut issues).await?;
    Ok(TargetCheckReport { issues, untested_reason })
}

/// Tries the login and adds any problem to `issues`. Returns the reason if it was not tested.
async fn check_login(
    check: &TargetCheck,
    provider: &dyn Provider,
    issues: &mut Vec<PreflightIssue>,
) -> Result<Option<String>, Fault> {
    let Some(login) = &check.login else { return Ok(Some(NO_LOGIN.to_owned())) };
    if check.target.is_manual() {
        return Ok(Some("Revolve cannot test a login at a manual target".to_owned()));
    }
    match provider.probe(login).await {
        Probe::Live => {}
        Probe::Admitted(reason) => issues.push(PreflightIssue::notice(format!(
            "the password of `{}` is accepted, but the target refused to open a session: {reason}",
            login.principal
        ))),
        Probe::Refused(reason) if check.target.profile().is_certificate => {
            let message = format!("certificate `{}` is not valid: {reason}", login.principal);
            issues.push(PreflightIssue::locked_out(message));
        }
        Probe::Refused(reason) => issues.push(PreflightIssue::locked_out(format!(
            "the password of `{}` does not log in: {reason}",
            login.principal
        ))),
        Probe::Unknown(fault) => return Err(fault),
        Probe::Untestable(reason) => {
            issues.push(PreflightIssue::notice(reason.clone()));
            return Ok(Some(reason));
        }
    }
    Ok(None)
}

async fn check_template(
    provider: &dyn Provider,
    template: &TemplateAccess,
) -> Result<Vec<PreflightIssue>, Fault> {
    if let Some(permissions) = &template.permissions {
        return provider.temporary_users().check_permissions(permissions).await;
    }
    // The role must exist, as for break-glass.
    let roles = std::slice::from_ref(&template.role);
    let mut issues =
        provider.check(Requirements { break_glass_roles: roles, ..Requirements::default() }).await?;
    if template.is_confined {
        issues.extend(check_role_scope(provider, &template.role).await?);
    }
    Ok(issues)
}

/// Reports an issue if `role` can access all data, which an autonomous identity may only do with an exception. Checked
/// for every lease, because roles change at the target.
pub(super) async fn check_role_scope(
    provider: &dyn Provider,
    role: &str,
) -> Result<Option<PreflightIssue>, Fault> {
    Ok(provider.temporary_users().right_to_all_data(role).await?.map(|right| {
        PreflightIssue::refused(format!(
            "`{role}` reaches all data ({right}), and is for an autonomous identity: name the data in `may`, or declare an `exception` with owner, reason and end"
        ))
    }))
}

/// Tries one login, with `within` as the timeout. Returns the result and an explanation.
pub async fn try_login(
    request: LoginProbeRequest,
    tools: Arc<dyn StepTools>,
    within: Duration,
) -> (Liveness, String) {
    let probe = probe_login(request, tools, within).await;
    let liveness = probe.liveness();
    match probe {
        Probe::Live => (liveness, String::new()),
        Probe::Admitted(reason) | Probe::Refused(reason) | Probe::Untestable(reason) => (liveness, reason),
        Probe::Unknown(fault) => (liveness, fault.message),
    }
}

/// Like [`try_login`], for a caller that must know whether the password may have reached the target.
pub async fn probe_login(request: LoginProbeRequest, tools: Arc<dyn StepTools>, within: Duration) -> Probe {
    let result = thread_pool::run(request.secrets(), async move {
        let provider =
            tools.provider(&request.target, request.access.as_ref()).map_err(Fault::unreachable)?;
        respond_within(within, provider.probe(&request.login)).await.map_err(Fault::response_lost)
    });
    result.await.flatten().unwrap_or_else(Probe::Unknown)
}
