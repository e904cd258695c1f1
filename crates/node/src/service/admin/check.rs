//! Preflight checks: finds what would block rotations and grants at a target.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use api::v1;
use document::{
    FieldError,
    check::{EndpointKind, IssueWeight},
    kind::Kind,
};
use futures::{StreamExt as _, stream};
use model::{
    State,
    command::{LoginCheckResult, RecordLoginChecks, StoreCheckResult},
    level::Level,
    name::{CredentialName, TargetName, TemplateName},
    process::attempt::Liveness,
    refusal::Code,
    resource::credential::{Credential, ManagedSystem, Strategy},
};
use provider_sdk::{Fault, IssueSeverity, PlaceKind, PreflightIssue, TargetPlace, target::find_target_kind};
use tokio::time::Instant;
use workers::{
    steps::{RepairMode, StoreCheckReport, TargetCheckReport, check_with_report, read_rights},
    task::TargetCheck,
};

use super::resource;
use crate::{
    error::CallError,
    features::misuse::target_survey::{self, SurveyDepth, SurveyError},
    service::{
        access_expiry::check_access_expiry,
        call::ApiCall,
        health::{self, HealthResult},
        revived_logins::{
            RevivalScope, check_ended_logins, describe_unwatched_credentials, describe_unwatched_users,
        },
    },
    task::{self, shared_access::shared_admin_issues},
};

/// Time limit for one target, just below a client's default request timeout.
const TIMEOUT: Duration = Duration::from_secs(9);
const RIGHTS_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of templates that are checked at a target concurrently.
const MAX_CONCURRENT_TEMPLATES: usize = 4;

#[expect(clippy::wildcard_enum_match_arm, reason = "a new kind needs nothing here")]
pub(crate) async fn check(call: &ApiCall, request: v1::CheckRequest) -> Result<v1::CheckResponse, CallError> {
    let kind = Kind::named(request.kind)?;
    let name = request.name.as_str();
    call.record_object(kind.as_str(), name);
    let (state, keys) = (call.current_state().await?, &*call.context.keys);
    let target_check = match kind {
        Kind::Target => {
            let name = document::parse("name", name)?;
            state.targets().get(&name).ok_or_else(|| resource::unknown_resource(kind, name.as_str()))?;
            task::build_check(&state, keys, &name, None)
        }
        Kind::Credential => {
            let name = document::parse("name", name)?;
            let stored = state.credentials().get(&name);
            let stored = stored.ok_or_else(|| resource::unknown_resource(kind, name.as_str()))?;
            task::build_check(&state, keys, &stored.target, Some(stored))
        }
        _ => {
            return Err(FieldError::new("kind", "only targets and credentials are checked").into());
        }
    };
    let target_check = target_check.map_err(|error| CallError::Keys(error.to_string()))?;
    let tools = || Arc::clone(&call.context.tools);
    let places = async {
        if kind != Kind::Target {
            return Ok(Vec::new());
        }
        workers::list_places(target_check.clone(), tools(), TIMEOUT).await
    };
    let credential_name = if kind == Kind::Credential { name.parse().ok() } else { None };
    let credential = credential_name.and_then(|name| state.credentials().get(&name));
    let (places, mut notices, template_issues, preflight_result, store_report) = tokio::join!(
        places,
        survey(call, &state, &target_check.target.name, credential),
        check_templates(call, &state, kind, &target_check),
        check_with_report(target_check.clone(), tools(), TIMEOUT),
        inspect_stores(call, &state, kind, name)
    );
    let store_report = store_report?;
    let places = places.unwrap_or_else(|fault| {
        notices.push(PreflightIssue::notice(format!("its servers could not be listed: {fault}")));
        Vec::new()
    });
    let mut wire_issues: Vec<_> = match preflight_result {
        Ok(report) => {
            record_login_check(call, &state, kind, name, &report, store_report.summary()).await?;
            let mut issues = report.issues;
            add_lockout_advice(&mut issues, credential);
            let template_issues = template_issues.into_iter().filter(|(_, issue)| !issues.contains(issue));
            let template_issues = template_issues.map(|(name, issue)| v1::Obstacle {
                what: format!("template `{name}`: {}", issue.message),
                ..issue_to_wire(&issue)
            });
            issues.iter().chain(&notices).map(issue_to_wire).chain(template_issues).collect()
        }
        Err(fault) => vec![fault_to_wire(&fault)],
    };
    if let Some(stored) = credential {
        wire_issues.extend(describe_unwatched_users(&call.context, &state, stored));
        wire_issues.extend(task::certificates::root_notice(&state, keys, stored).as_ref().map(issue_to_wire));
        wire_issues.extend(store_readers_notice(&state, stored).as_ref().map(issue_to_wire));
        wire_issues.extend(shared_admin_issues(&state, keys, stored).iter().map(issue_to_wire));
    }
    wire_issues.extend(store_report.issues.iter().map(issue_to_wire));
    Ok(v1::CheckResponse { obstacles: wire_issues, places: places.iter().map(place_to_wire).collect() })
}

/// Warns if a consumer's acknowledgement decides when the readers of a store lose the old login. Revolve cannot
/// determine whether that consumer represents all of them.
pub(super) fn store_readers_notice(state: &State, credential: &Credential) -> Option<PreflightIssue> {
    let (name, target) = (&credential.name, state.targets().get(&credential.target)?);
    if credential.stores.is_empty() || target.profile().has_key_ring || target.profile().is_certificate {
        return None;
    }
    let kind = find_target_kind(&target.provider).ok()?;
    let lists_old_sessions = match credential.strategy {
        Strategy::SingleUser { .. } => return None,
        Strategy::AlternatingUsers { .. } => kind.can_list_sessions(),
        Strategy::Overlapping { .. } => false,
    };
    let shows_use = lists_old_sessions || kind.key_rules(target).last_use_delay.0 > 0;
    let has_minimum = state.schedule_of(name).is_some_and(|schedule| schedule.settings.overlap_min.0 > 0);
    if shows_use || has_minimum {
        return None;
    }
    state.representatives_of_store_readers(credential).next().map(|_| {
        PreflightIssue::notice(format!(
            "a required consumer that does not read `{name}` from Revolve represents all readers of its stores, and the \
             target may not show who else uses the old login: if other applications read its stores, set the schedule's \
             `overlapMin` to the time they need"
        ))
    })
}

/// Adds advice to each issue that says that the current login fails, unless the credential is still at its first version.
fn add_lockout_advice(issues: &mut [PreflightIssue], credential: Option<&Credential>) {
    let Some(credential) = credential.filter(|it| it.current > Some(1)) else { return };
    let next = match credential.rotation {
        Some(id) => format!(
            "See `revolve rotation get {id}`; if it is held, `revolve rotation abort {id}` returns to the old login"
        ),
        None => format!("To replace this one, run `revolve rotate {}`", credential.name),
    };
    for issue in issues.iter_mut().filter(|issue| issue.severity == IssueSeverity::LockedOut) {
        issue.message =
            format!("{}. If the target was restored, a retired value may work again. {next}", issue.message);
    }
}

/// Runs the leader's periodic checks now, for the whole target or for one credential. Reports the checks that failed,
/// a foreign second user, and the expiry of Revolve's own access.
async fn survey(
    call: &ApiCall,
    state: &State,
    target: &TargetName,
    credential: Option<&Credential>,
) -> Vec<PreflightIssue> {
    let scope = credential.map_or(RevivalScope::All, |credential| RevivalScope::Credential(&credential.name));
    let accounts = async {
        match credential {
            Some(_) => Ok(()),
            None => {
                target_survey::survey_target(&call.context, target, SurveyDepth::Everything, TIMEOUT).await
            }
        }
    };
    let (accounts, foreign, ended, expiry, ()) = tokio::join!(
        accounts,
        find_foreign_user(call, state, credential),
        check_ended_logins(&call.context, target, scope, TIMEOUT),
        check_access_expiry(&call.context, state, target, Vec::from_iter(credential), TIMEOUT),
        health::retest_failing(&call.context, state, target, credential, TIMEOUT)
    );
    if credential.is_none() && health::is_database(&call.context, state, target) {
        let result = HealthResult::of_survey(&accounts, &ended);
        health::record(&call.context, state, &ManagedSystem::Target(target.clone()), &result).await;
    }
    let unwatched = accounts.and(ended).err().map(|error| {
        let is_partial = matches!(&error, SurveyError::Target(fault) if fault.is_partial());
        let subject = if is_partial { "one of its servers is" } else { "its sessions and rights are" };
        format!("{subject} not watched: {error}")
    });
    let expiry = expiry
        .unwrap_or_else(|error| vec![format!("the expiry of Revolve's own access is not known: {error}")]);
    // The check of a credential names each of its users instead.
    let former = credential.is_none().then(|| describe_unwatched_credentials(&call.context, state, target));
    let notices = unwatched.into_iter().chain(former.flatten()).chain(expiry).map(PreflightIssue::notice);
    foreign.into_iter().chain(notices).collect()
}

/// Reports a second user that can log in although no rotation has set it up.
async fn find_foreign_user(
    call: &ApiCall,
    state: &State,
    credential: Option<&Credential>,
) -> Option<PreflightIssue> {
    let credential = credential?;
    let user = state.unclaimed_user(credential)?;
    // An open rotation may have just enabled the user, and makes this check itself.
    if credential.rotation.is_some() {
        return None;
    }
    let check = task::build_check(state, &*call.context.keys, &credential.target, None).ok()?;
    match workers::list_logins(check, Arc::clone(&call.context.tools), TIMEOUT).await {
        Ok(logins) if logins.iter().any(|name| name == user) => {
            Some(PreflightIssue::blocking(workers::steps::describe_foreign_user(user)))
        }
        Ok(_) => None,
        Err(fault) => {
            Some(PreflightIssue::notice(format!("it is not known whether `{user}` is in use: {fault}")))
        }
    }
}

/// Checks each lease template of a target for permissions that the target cannot grant, and for roles that are too broad
/// for autonomous identities.
async fn check_templates(
    call: &ApiCall,
    state: &State,
    kind: Kind,
    target_check: &TargetCheck,
) -> Vec<(TemplateName, PreflightIssue)> {
    let deadline = Instant::now() + TIMEOUT;
    let templates = state
        .templates()
        .values()
        .filter(|template| kind == Kind::Target && template.target == target_check.target.name);
    let accesses = templates.map(|template| (template.name.clone(), task::template_access(state, template)));
    let checks = accesses.filter(|(_, access)| access.permissions.is_some() || access.is_confined).map(
        |(name, access)| async move {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let check = TargetCheck { template: Some(access), ..target_check.clone() };
            let issues = match remaining.is_zero() {
                true => Err(Fault::unreachable("the check timed out")),
                false => workers::check(check, Arc::clone(&call.context.tools), remaining).await,
            };
            let issues = issues.unwrap_or_else(|fault| {
                vec![PreflightIssue::notice(format!("not checked: {}", fault.message))]
            });
            issues.into_iter().map(|issue| (name.clone(), issue)).collect::<Vec<_>>()
        },
    );
    let checks: Vec<_> = checks.collect();
    stream::iter(checks).buffered(MAX_CONCURRENT_TEMPLATES).concat().await
}

/// Finds problems in a credential's stores.
async fn inspect_stores(
    call: &ApiCall,
    state: &State,
    kind: Kind,
    name: &str,
) -> Result<StoreCheckReport, CallError> {
    let credential = name.parse().ok().and_then(|name| state.credentials().get(&name));
    let Some(credential) =
        credential.filter(|credential| kind == Kind::Credential && !credential.stores.is_empty())
    else {
        return Ok(StoreCheckReport::default());
    };
    let publication = task::build_publication_at(state, &*call.context.keys, credential, call.now());
    let publication = publication.map_err(|error| CallError::Keys(error.to_string()))?;
    let tools = Arc::clone(&call.context.tools);
    Ok(workers::check_stores(publication, tools, TIMEOUT, RepairMode::Never).await)
}

/// Lists the logins at a target, each with the credential that manages it.
pub(super) async fn list_logins(
    call: &ApiCall,
    request: v1::ListLoginsRequest,
) -> Result<v1::ListLoginsResponse, CallError> {
    call.record_object(Kind::Target.as_str(), &request.target);
    let (state, keys) = (call.current_state().await?, &*call.context.keys);
    let target = document::parse("target", &request.target)?;
    state.targets().get(&target).ok_or_else(|| resource::unknown_resource(Kind::Target, &request.target))?;
    let target_check =
        task::build_check(&state, keys, &target, None).map_err(|error| CallError::Keys(error.to_string()))?;
    let usernames =
        workers::list_logins(target_check.clone(), Arc::clone(&call.context.tools), TIMEOUT).await;
    let usernames = usernames.map_err(listing_error)?;
    let pairs = workers::list_user_databases(target_check, Arc::clone(&call.context.tools), TIMEOUT).await;
    let mut databases = BTreeMap::<_, Vec<_>>::new();
    for (user, database) in pairs.map_err(listing_error)? {
        databases.entry(user).or_default().push(database);
    }
    let managed: BTreeMap<&str, &CredentialName> = state
        .credentials()
        .values()
        .filter(|credential| credential.target == target)
        .flat_map(|credential| {
            credential.strategy.usernames().into_iter().map(|user| (user, &credential.name))
        })
        .collect();
    let credential = |login: &str| managed.get(login).map(ToString::to_string).unwrap_or_default();
    let logins = usernames.into_iter().map(|name| v1::ExistingLogin {
        credential: credential(&name),
        databases: databases.remove(&name).unwrap_or_default(),
        name,
    });
    Ok(v1::ListLoginsResponse { logins: logins.collect() })
}

/// A transient fault is not the caller's mistake: the same request may succeed later.
fn listing_error(fault: Fault) -> CallError {
    let code = if fault.class.is_transient() { Code::TargetUnready } else { Code::InvalidRequest };
    CallError::refused(code, fault.message)
}

/// Records whether the current version logs in, its rights, and any problems in its stores, for `revolve status`.
async fn record_login_check(
    call: &ApiCall,
    state: &State,
    kind: Kind,
    name: &str,
    report: &TargetCheckReport,
    store_problems: String,
) -> Result<(), CallError> {
    let credential = name.parse().ok().and_then(|name| state.credentials().get(&name));
    let Some((credential, version)) =
        credential.and_then(|credential| Some((credential.name.clone(), credential.current?)))
    else {
        return Ok(());
    };
    // Login checks are recorded from feature level 2, and store problems from level 3.
    if kind != Kind::Credential || state.level() < Level::SECOND || state.is_observing() {
        return Ok(());
    }
    let previous = state.login_checks().get(&(credential.clone(), version));
    let Some((liveness, note)) = login_result(report, previous.map(|last| last.found)) else { return Ok(()) };
    let store_problems = if state.level() < Level::THIRD { String::new() } else { store_problems };
    let is_unchanged = match previous {
        Some(last) => last.found == liveness && last.stores.is_empty() && store_problems.is_empty(),
        None => liveness == Liveness::Live && store_problems.is_empty(),
    };
    // The rights are recorded so that the replacement of a revoked value can be compared with them. Errors are ignored
    // here, because the preflight check has already reported them.
    let request = task::build_login_probe(state, &*call.context.keys, &credential, version).ok();
    let read = match request {
        Some(request) if state.keeps_evidence() && liveness != Liveness::Refused => {
            read_rights(request, Arc::clone(&call.context.tools), RIGHTS_TIMEOUT).await.ok().flatten()
        }
        _ => None,
    };
    let rights = read.filter(|rights| state.recorded_rights(&credential) != Some(rights));
    if !is_unchanged || rights.is_some() {
        let stores = (!store_problems.is_empty()).then(|| StoreCheckResult {
            credential: credential.clone(),
            version,
            problems: store_problems,
            repairs: String::new(),
            first_servers: Vec::new(),
        });
        let login_checks = vec![LoginCheckResult {
            credential,
            version,
            found: liveness,
            note,
            times: Default::default(),
            rights,
        }];
        call.propose(RecordLoginChecks { login_checks, stores: stores.into_iter().collect() }).await?;
    }
    Ok(())
}

/// The result to record, with its note. `None` if the login was not tested and a recorded refusal has to stay.
fn login_result(report: &TargetCheckReport, previous: Option<Liveness>) -> Option<(Liveness, String)> {
    let lockout = report.issues.iter().find(|issue| issue.severity == IssueSeverity::LockedOut);
    match (lockout, &report.untested_reason) {
        (Some(issue), _) => Some((Liveness::Refused, issue.message.clone())),
        (None, Some(_)) if matches!(previous, Some(Liveness::Refused | Liveness::Absent)) => None,
        (None, Some(reason)) => Some((Liveness::Unknown, reason.clone())),
        (None, None) => Some((Liveness::Live, String::new())),
    }
}

fn issue_to_wire(issue: &PreflightIssue) -> v1::Obstacle {
    let severity = match issue.severity {
        IssueSeverity::Notice => IssueWeight::Notice,
        IssueSeverity::Missing => IssueWeight::Missing,
        IssueSeverity::Refused | IssueSeverity::LockedOut => IssueWeight::Refused,
    };
    let fix = issue.fix.clone().unwrap_or_default();
    v1::Obstacle { weight: severity.as_str().to_owned(), what: issue.message.clone(), mend: fix }
}

fn place_to_wire(place: &TargetPlace) -> v1::Place {
    let problem = place.unavailable_reason.clone().unwrap_or_default();
    let kind = match place.kind {
        PlaceKind::Server => EndpointKind::Server,
        PlaceKind::Account => EndpointKind::Account,
        PlaceKind::ForConsumers => EndpointKind::ForConsumers,
    };
    v1::Place { name: place.name.clone(), kind: kind.as_str().to_owned(), hindrance: problem }
}

fn fault_to_wire(fault: &Fault) -> v1::Obstacle {
    v1::Obstacle {
        weight: IssueWeight::Unanswered.as_str().to_owned(),
        what: fault.message.clone(),
        mend: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_untested_login_is_recorded_as_unknown_and_does_not_hide_a_refusal() {
        let mut report = TargetCheckReport { issues: Vec::new(), untested_reason: Some("no TLS".to_owned()) };
        assert_eq!(login_result(&report, None), Some((Liveness::Unknown, "no TLS".to_owned())));
        assert_eq!(login_result(&report, Some(Liveness::Refused)), None);
        report.untested_reason = None;
        assert_eq!(login_result(&report, Some(Liveness::Refused)), Some((Liveness::Live, String::new())));
    }

    #[test]
    fn listing_the_logins_of_an_unreachable_target_is_not_an_invalid_request() {
        assert_eq!(listing_error(Fault::unreachable("no route to host")).reason(), "target_unready");
        assert_eq!(listing_error(Fault::permanent("cannot list its users")).reason(), "invalid_request");
    }
}
