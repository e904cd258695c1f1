//! Checks declared resources against their targets. An adopted password that fails to log in is refused, and anything
//! that would block a rotation is reported before one is due.

use std::{sync::Arc, time::Duration};

use api::resource::Kind;
use futures::{
    StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use model::{
    State,
    command::{Command, PutCredential, PutLeaseTemplate, PutSchedule, PutTarget},
    level::Level,
    outcome::CommandEffect,
    process::{attempt::Liveness, grant::Grant},
    refusal::Code,
    resource::{
        credential::{Credential, Strategy, System, Version},
        target::Target,
    },
    sealed::{Ciphertext, associated},
    timing::Timing,
};
use provider_sdk::{Fault, IssueSeverity, Login, Material, Origin, PreflightIssue, store, target::kind};
use tokio::time::{Instant, timeout_at};
use workers::task::{Check, Trial};

use super::{DryRun, PlannedChange};
use crate::{
    error::CallError,
    reconcile::{access, task},
    service::{admin::status, call::Call},
};

/// Time limit for all targets together, because the caller waits for it.
const TIMEOUT: Duration = Duration::from_secs(3);
const AT_ONCE: usize = 8;

/// The notes of each command, in command order.
type Notes = Vec<Vec<String>>;

/// Tests the adopted passwords. If a credential has two users, corrects the username to the one that logs in.
pub(super) async fn try_adopted_passwords(
    call: &Call,
    state: &State,
    planned: &mut [(PlannedChange, Command)],
) -> Result<Notes, CallError> {
    let until = Instant::now() + TIMEOUT;
    let (call, all_planned): (&Call, &[_]) = (call, planned);
    let attempts = all_planned.iter().map(|(_, command)| -> BoxFuture<'_, Option<LoginResult>> {
        if let Command::PutCredential(put) = command
            && put.adopt.is_some()
        {
            return Box::pin(async move { Some(try_password(call, state, all_planned, put, until).await) });
        }
        Box::pin(ready(None))
    });
    let attempts: Vec<_> = attempts.collect();
    let tried: Vec<_> = stream::iter(attempts).buffered(AT_ONCE).collect().await;
    let mut notes = Notes::with_capacity(planned.len());
    for ((change, command), tried) in planned.iter_mut().zip(tried) {
        notes.push(match tried {
            None => Vec::new(),
            Some(LoginResult::LogsIn(username)) => {
                if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
                    adopt.username.clone_from(&username);
                }
                change.logged_in = Some(username);
                Vec::new()
            }
            Some(LoginResult::Refused(reason)) => {
                call.note_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` is not the password in use; the target reports: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unmatched(reason)) => {
                call.note_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` cannot be matched to its id at the target, so it could never be \
                     revoked: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unknown(reason)) => {
                vec![format!("the adopted password was not tested: {reason}")]
            }
        });
    }
    Ok(notes)
}

enum LoginResult {
    LogsIn(String),
    /// The target refused the password for each of the credential's users.
    Refused(String),
    /// The target issues the values, and the id of this one was not found.
    Unmatched(String),
    Unknown(String),
}

/// Why an adopted value cannot be matched to its id at a target that issues the values.
#[derive(Debug, thiserror::Error)]
enum IssuedIdError {
    #[error(transparent)]
    List(#[from] Fault),
    #[error("matching is not supported until all nodes run the new version")]
    Unsupported,
    #[error("the target lists no value for `{accounts}`; put the value's account into `usernames`")]
    NoValue { accounts: String },
    #[error("`{accounts}` has the values `{}`; remove all but this one", .ids.join("`, `"))]
    SeveralValues { accounts: String, ids: Vec<String> },
}

async fn try_password(
    call: &Call,
    state: &State,
    planned: &[(PlannedChange, Command)],
    put: &PutCredential,
    until: Instant,
) -> LoginResult {
    let open =
        |sealed: &Ciphertext, associated_data: &[u8]| call.context.keys.open(state, sealed, associated_data);
    let (Some(target), Some(adopt)) = (target_of(state, planned, put), &put.adopt) else {
        return LoginResult::Unknown("there is no such target".to_owned());
    };
    let password = match open(&adopt.sealed, &associated::version(&put.name, adopt.version)) {
        Ok(password) => Material::from(password),
        Err(error) => return LoginResult::Unknown(error.to_string()),
    };
    let access = access::of_target(state, &*call.context.keys, &target).ok().flatten();
    let is_issued = !target.is_manual()
        && kind(&target.provider).is_ok_and(|kind| kind.capabilities(&target).origin == Origin::Issued);
    let mut principals: Vec<String> = put.strategy.usernames().into_iter().map(str::to_owned).collect();
    if is_issued {
        let login = Login::new(&adopt.username, password.clone());
        let trial = Trial { target: target.clone(), access: access.clone(), login };
        match only_issued_id(call, state, &trial, &principals).await {
            Ok(id) => principals = vec![id],
            Err(error) => return LoginResult::Unmatched(error.to_string()),
        }
    }
    let mut refusals = Vec::new();
    for username in &principals {
        let login = Login::new(username, password.clone());
        let trial = Trial { target: target.clone(), access: access.clone(), login };
        let tools = Arc::clone(&call.context.tools);
        let probe = timeout_at(until, workers::try_login(trial, tools, TIMEOUT)).await;
        match probe.unwrap_or_else(|_| (Liveness::Unknown, "the target did not respond in time".to_owned())) {
            (Liveness::Live, _) => return LoginResult::LogsIn(username.clone()),
            (Liveness::Refused | Liveness::Absent, reason) => refusals.push(reason),
            (Liveness::Unknown, reason) if is_issued => return LoginResult::Unmatched(reason),
            (Liveness::Unknown, reason) => return LoginResult::Unknown(reason),
        }
    }
    LoginResult::Refused(refusals.join("; "))
}

/// Returns the id of the only value that the accounts have at the target. With several values, the adopted one cannot
/// be identified.
async fn only_issued_id(
    call: &Call,
    state: &State,
    trial: &Trial,
    accounts: &[String],
) -> Result<String, IssuedIdError> {
    let mut ids = Vec::new();
    for account in accounts {
        let tools = Arc::clone(&call.context.tools);
        let listed = workers::steps::list_issued(trial.clone(), account.clone(), tools, TIMEOUT).await;
        ids.extend(listed?);
    }
    let accounts = accounts.join("` or `");
    match &ids[..] {
        [id] if state.level() < Level::FOURTH && *id != trial.login.principal => {
            Err(IssuedIdError::Unsupported)
        }
        [id] => Ok(id.clone()),
        [] => Err(IssuedIdError::NoValue { accounts }),
        several => Err(IssuedIdError::SeveralValues { accounts, ids: several.to_vec() }),
    }
}

/// The target as it will be after the request.
fn target_of(state: &State, planned: &[(PlannedChange, Command)], put: &PutCredential) -> Option<Target> {
    let declared = planned.iter().find_map(|(_, command)| {
        if let Command::PutTarget(target) = command { Some(target) } else { None }
            .filter(|target| target.name == put.target)
    });
    let existing = state.targets().get(&put.target);
    match declared {
        None => existing.cloned(),
        Some(put) => Some(Target {
            admin: put.admin.clone().or_else(|| existing.and_then(|existing| existing.admin.clone())),
            ..put.clone()
        }),
    }
}

/// Runs preflight checks for new and changed resources, and adds warnings about them to `notes`.
pub(super) async fn ask_targets(
    call: &Call,
    before: &State,
    simulation: &DryRun,
    planned: &[(PlannedChange, Command)],
    mut notes: Notes,
) -> Result<Notes, CallError> {
    let until = Instant::now() + TIMEOUT;
    let after = &simulation.after;
    let checks = planned.iter().zip(&simulation.outcomes).map(|((_, command), outcome)| {
        let is_new = *outcome != CommandEffect::Unchanged;
        is_new.then(|| check_for(call, before, after, command)).flatten()
    });
    let checks: Vec<_> = checks.map(|check| ask(call, check, until)).collect();
    let results: Vec<_> = stream::iter(checks).buffered(AT_ONCE).collect().await;
    for (((change, command), result), notes) in planned.iter().zip(results).zip(&mut notes) {
        match result {
            // The CLI matches the start of this note.
            Err(fault) => notes.push(format!("the target was not asked what it lacks: {fault}")),
            Ok(issues) => {
                if let Some(refused) = issues.iter().find(|it| it.severity == IssueSeverity::Refused) {
                    call.note_object(change.kind.as_str(), &change.name);
                    let problem = format!("{} `{}`: {}", change.kind, change.name, describe(refused));
                    return Err(CallError::refused(Code::InvalidRequest, problem));
                }
                notes.extend(issues.iter().map(describe));
            }
        }
        if let Command::PutSchedule(put) = command
            && !is_known(before, change)
        {
            notes.extend(overlap_without_consumers(after, put));
            notes.extend(too_often(after, put));
        }
        if let Command::PutCredential(put) = command {
            notes.extend(after.legacy_warnings(&put.name));
            let shared = after
                .credentials()
                .get(&put.name)
                .map(|it| access::shared_admin_obstacles(after, &*call.context.keys, it));
            notes.extend(shared.iter().flatten().map(describe));
        }
        if let Command::PutConsumer(put) = command {
            notes.extend(after.sharing_warning(put));
        }
        if let Command::PutLeaseTemplate(put) = command {
            notes.extend(outlives_the_cluster(after, put));
        }
        if let Command::PutTarget(put) = command {
            let own = before.own_login(&System::Target(put.name.clone())).filter(|_| put.admin.is_some());
            notes.extend(own.map(|it| {
                format!(
                    "Revolve logs in with credential `{}`: rotate that next; see `revolve help own-logins`",
                    it.name
                )
            }));
            notes.extend(closed(after, put));
            notes.extend(logins_at_old_address(before, after, put));
        }
    }
    Ok(notes)
}

/// Returns no issues if `check` is `None`.
async fn ask(call: &Call, check: Option<Check>, until: Instant) -> Result<Vec<PreflightIssue>, Fault> {
    let Some(check) = check else { return Ok(Vec::new()) };
    let result = timeout_at(until, workers::check(check, Arc::clone(&call.context.tools), TIMEOUT)).await;
    result.unwrap_or_else(|_| Err(Fault::unreachable("the target did not respond in time")))
}

fn is_known(state: &State, change: &PlannedChange) -> bool {
    change.kind == Kind::Schedule && change.name.parse().is_ok_and(|name| state.schedules().contains(&name))
}

pub(super) fn describe(issue: &PreflightIssue) -> String {
    match &issue.fix {
        Some(statement) => format!("{}; run: {statement}", issue.message),
        None => issue.message.clone(),
    }
}

fn check_for(call: &Call, before: &State, after: &State, command: &Command) -> Option<Check> {
    let (mut template, mut rotated) = (None, None);
    let (name, strategy) = if let Command::PutTarget(put) = command {
        (&put.name, None)
    } else if let Command::PutLeaseTemplate(put) = command {
        template = Some(task::template_access(after, put));
        (&put.target, None)
    } else if let Command::PutCredential(put) = command
        && before
            .credentials()
            .get(&put.name)
            .is_none_or(|old| old.strategy != put.strategy || old.settings.address != put.settings.address)
    {
        rotated = Some(&put.name);
        (&put.target, Some(put.strategy.clone()))
    } else {
        return None;
    };
    let credential = rotated.and_then(|name| after.credentials().get(name));
    let mut target = match credential {
        Some(credential) => task::target_of(after, credential).ok()?,
        None => after.targets().get(name)?.clone(),
    };
    let access = access::of_target(after, &*call.context.keys, &target).ok()?;
    if access.is_none() && is_closed(&target) {
        return None;
    }
    let is_own_login = credential.is_some_and(Credential::rotates_itself);
    if strategy.is_some() {
        target.break_glass_roles.clear();
    }
    // Some kinds validate their settings against the roles that they grant.
    if let Some(template) = template.as_ref().filter(|it| it.may.is_none()) {
        target.break_glass_roles = vec![template.role.clone()];
    }
    let lifetime = rotated.and_then(|credential| task::lifetime(after, credential));
    let recorded = credential.and_then(|credential| task::recorded_for_check(after, credential));
    Some(Check { target, access, strategy, login: None, lifetime, is_own_login, recorded, template })
}

fn is_closed(target: &Target) -> bool {
    target.admin.is_none() && kind(&target.provider).is_ok_and(|kind| kind.description().needs_access())
}

/// Warns if the target has no admin secret, without which Revolve cannot act on it.
fn closed(after: &State, put: &PutTarget) -> Option<String> {
    let is_closed = after.targets().get(&put.name).is_some_and(is_closed);
    is_closed.then(|| format!("nothing can be rotated at `{}` before it has its `adminPassword`", put.name))
}

/// Warns about logins that were created at the target's previous address.
fn logins_at_old_address(state: &State, after: &State, put: &PutTarget) -> Option<String> {
    let old = state.targets().get(&put.name)?;
    let moved = Target { params: put.params.clone(), ..old.clone() };
    let kind = kind(&old.provider).ok()?;
    if kind.server(old) == kind.server(&moved) {
        return None;
    }
    let at_target = |version: &&Version| {
        let credential = state.credentials().get(&version.credential);
        version.state.is_live() && credential.is_some_and(|credential| credential.target == put.name)
    };
    let versions = state.versions().values().filter(at_target).count();
    let has_user = |grant: &&Grant| grant.target == put.name && status::may_have_user(grant);
    let grants = state.grants().values().filter(has_user).count();
    let consequence = match after.former_servers_of(&put.name, after.now()).next() {
        Some(server) => format!(
            "Revolve ends them at {} too. If that server is gone, run `revolve target forget-old-servers {}`",
            server.address, put.name
        ),
        None => "this cluster no longer changes or probes them".to_owned(),
    };
    (versions + grants > 0).then(|| {
        format!(
            "{versions} logins and {grants} break-glass users were created at the old address: {consequence}"
        )
    })
}

/// Warns if the target cannot expire logins itself, so that only Revolve ends a lease.
fn outlives_the_cluster(state: &State, put: &PutLeaseTemplate) -> Option<String> {
    let target = state.targets().get(&put.target)?;
    let ends_by_itself = kind(&target.provider).ok()?.capabilities(target).ends_by_itself;
    (!ends_by_itself).then(|| {
        format!(
            "`{}` cannot expire logins: a lease works until Revolve ends it, even past its expiry while no node is running",
            target.name
        )
    })
}

fn too_often(state: &State, put: &PutSchedule) -> Option<String> {
    let Timing::Every { period, .. } = put.timing else { return None };
    let credential = state.credentials().get(&put.credential)?;
    let mut stores = credential.stores.iter().filter_map(|placement| state.stores().get(&placement.store));
    stores.find_map(|row| store::kind(&row.kind).ok()?.too_often(period))
}

/// Warns how long the old login keeps working after a rotation if no required consumer acknowledges the switch.
fn overlap_without_consumers(state: &State, put: &PutSchedule) -> Option<String> {
    let credential = state.credentials().get(&put.credential)?;
    let has_required_consumer = |credential: &Credential| {
        let mut consumers = state.consumers().values().filter(|consumer| consumer.required);
        consumers.any(|it| it.subscription.covers_credential(&credential.name, &credential.target))
    };
    if has_required_consumer(credential) || credential.settings.access_for.is_some() {
        return None;
    }
    Some(match credential.strategy {
        Strategy::SingleUser { .. } => format!(
            "`{}` has one user and no consumer: the old password and its sessions end with each rotation, and nobody is notified",
            credential.name
        ),
        Strategy::AlternatingUsers { .. } | Strategy::Overlapping { .. } => format!(
            "`{}` has no consumer: after each rotation the old login works for {} more, or until the next one",
            credential.name, put.policy.overlap_max
        ),
    })
}
