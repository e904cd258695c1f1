//! Checks declared resources against their targets. An adopted password that fails to log in is refused, and anything
//! that would block a rotation is reported before one is due.

use std::{sync::Arc, time::Duration};

use api::note::NoteCode;
use document::kind::Kind;
use futures::{
    StreamExt as _,
    future::{BoxFuture, ready},
    stream,
};
use model::{
    State,
    command::{Command, PutCredential, PutSchedule, PutTarget},
    level::Level,
    outcome::CommandEffect,
    process::{attempt::Liveness, grant::Grant},
    refusal::Code,
    resource::{
        credential::{Credential, KeyTimes, ManagedSystem, NO_SCHEDULE_WARNING, Strategy, Version},
        schedule::OverlapEndAction,
        target::{SecretPolicy, Target},
    },
    sealed::{Ciphertext, associated},
    timing::Timing,
};
use provider_sdk::{
    Fault, IssueSeverity, KeyRights, Login, Material, Password, PreflightIssue, ValueOrigin, store,
    target::find_target_kind,
};
use tokio::time::{Instant, timeout_at};
use workers::{
    steps::AdoptedKey,
    task::{LoginProbeRequest, TargetCheck},
};

use super::{ApplySimulation, PlannedChange, notes::ChangeNotes, pending_changes};
use crate::{
    error::CallError,
    service::{admin::status, call::ApiCall, expiry_warning::no_expiry_warning},
    task::{self, access, shared_access::shared_admin_issues},
};

/// Time limit for all targets together, because the caller waits for it.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Finding an adopted key at a web service takes a sign-in and several requests. Clients wait for ten seconds.
const KEY_ADOPTION_TIMEOUT: Duration = Duration::from_secs(6);
const MAX_CONCURRENT_CHECKS: usize = 8;
/// Serves as both the id and the account of a key that does not exist.
const UNKNOWN_KEY: &str = "revolve-no-such-key";

/// The notes of each command, in command order.
type NotesByCommand = Vec<ChangeNotes>;

/// Tests the adopted passwords. If a credential has two users, corrects the username to the one that logs in.
pub(super) async fn try_adopted_passwords(
    call: &ApiCall,
    state: &State,
    planned: &mut [(PlannedChange, Command)],
) -> Result<NotesByCommand, CallError> {
    let deadline = Instant::now() + TIMEOUT;
    let (call, all_planned): (&ApiCall, &[_]) = (call, planned);
    let attempts = all_planned.iter().map(|(_, command)| -> BoxFuture<'_, Option<LoginResult>> {
        if let Command::PutCredential(put) = command
            && put.adopt.is_some()
        {
            return Box::pin(
                async move { Some(try_password(call, state, all_planned, put, deadline).await) },
            );
        }
        Box::pin(ready(None))
    });
    let attempts: Vec<_> = attempts.collect();
    let login_results: Vec<_> = stream::iter(attempts).buffered(MAX_CONCURRENT_CHECKS).collect().await;
    let mut notes = vec![ChangeNotes::default(); planned.len()];
    for (((change, command), login_result), notes) in planned.iter_mut().zip(login_results).zip(&mut notes) {
        match login_result {
            None => {}
            Some(LoginResult::Accepted { username, times, rights, is_assumed }) => {
                if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
                    adopt.username.clone_from(&username);
                    (adopt.times, adopt.rights) = (times, rights.clone().unwrap_or_default());
                }
                notes.extend(is_assumed.then(|| assumed_key_warning(&username)));
                change.verified_username = Some(username);
                notes.extend(rights.err().map(|fault| fault.message));
            }
            Some(LoginResult::AcceptedWithoutProof(username)) => {
                if let Command::PutCredential(PutCredential { adopt: Some(adopt), .. }) = command {
                    adopt.username.clone_from(&username);
                }
                (change.verified_username, change.may_accept_any_password) = (Some(username), true);
            }
            Some(LoginResult::Refused(reason)) => {
                call.record_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` is not the password in use; the target reports: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unmatched(reason)) => {
                call.record_object(change.kind.as_str(), &change.name);
                let problem = format!(
                    "credential `{}`: `adoptPassword` cannot be matched to its id at the target, so it could never be \
                     revoked: {reason}",
                    change.name
                );
                return Err(CallError::refused(Code::InvalidRequest, problem));
            }
            Some(LoginResult::Unknown(reason)) => {
                // Clients of release 0.4 recognize this note by its start.
                notes.add(NoteCode::UntestedValue, format!("the adopted password was not tested: {reason}"));
            }
        }
    }
    Ok(notes)
}

fn assumed_key_warning(id: &str) -> String {
    format!(
        "the target does not confirm that the adopted value is the key `{id}`, the account's only one; check that \
         now, because the first rotation deletes that key"
    )
}

enum LoginResult {
    Accepted {
        /// The user or key id that logged in.
        username: String,
        /// The times and rights are known only if the target issues the values.
        times: KeyTimes,
        rights: Result<Option<KeyRights>, Fault>,
        /// Neither the target nor the test login shows that the value has this id.
        is_assumed: bool,
    },
    /// The target did not refuse a wrong password either, so the caller need not know the real one.
    AcceptedWithoutProof(String),
    /// The target refused the password for each of the credential's users.
    Refused(String),
    /// The target issues the values, and the id of this one was not found.
    Unmatched(String),
    Unknown(String),
}

async fn try_password(
    call: &ApiCall,
    state: &State,
    planned: &[(PlannedChange, Command)],
    put: &PutCredential,
    deadline: Instant,
) -> LoginResult {
    let open =
        |sealed: &Ciphertext, associated_data: &[u8]| call.context.keys.open(state, sealed, associated_data);
    let (Some(target), Some(adopt)) = (planned_target(state, planned, put), &put.adopt) else {
        return LoginResult::Unknown("there is no such target".to_owned());
    };
    let password = match open(&adopt.sealed, &associated::version(&put.name, adopt.version)) {
        Ok(password) => Material::from_text(password),
        Err(error) => return LoginResult::Unknown(error.to_string()),
    };
    let access = access::target_access(state, &*call.context.keys, &target).ok().flatten();
    let is_issued = !target.is_manual()
        && find_target_kind(&target.provider)
            .is_ok_and(|kind| kind.capabilities(&target).origin == ValueOrigin::Issued);
    let mut principals: Vec<String> = put.strategy.usernames().into_iter().map(str::to_owned).collect();
    let (mut times, mut is_assumed) = (KeyTimes::default(), false);
    let deadline = if is_issued { deadline + KEY_ADOPTION_TIMEOUT - TIMEOUT } else { deadline };
    if is_issued {
        let login = Login::new(&adopt.username, password.clone());
        let probe_request = LoginProbeRequest { target: target.clone(), access: access.clone(), login };
        let tools = Arc::clone(&call.context.tools);
        let strategy = put.strategy.clone();
        let found = workers::steps::find_adopted_key(probe_request, strategy, tools, KEY_ADOPTION_TIMEOUT).await;
        is_assumed = found.as_ref().is_ok_and(|it| it.is_assumed);
        match found.map(|AdoptedKey { key, .. }| key) {
            // Storing the times, or an id that differs from the username, needs feature level 4.
            Ok(key) if state.level() >= Level::FOURTH => (times, principals) = (key.times(), vec![key.id]),
            Ok(key) if key.id == adopt.username => principals = vec![key.id],
            Ok(_) => {
                let reason = "matching is not supported until all nodes run the new version";
                return LoginResult::Unmatched(reason.to_owned());
            }
            Err(error) => return LoginResult::Unmatched(error.to_string()),
        }
    }
    let mut refusals = Vec::new();
    for username in &principals {
        let login = Login::new(username, password.clone());
        let probe_request = LoginProbeRequest { target: target.clone(), access: access.clone(), login };
        let tools = Arc::clone(&call.context.tools);
        let probe =
            timeout_at(deadline, workers::try_login(probe_request.clone(), Arc::clone(&tools), TIMEOUT))
                .await;
        match probe.unwrap_or_else(|_| (Liveness::Unknown, "the target did not respond in time".to_owned())) {
            (Liveness::Live, _) if is_issued && state.keeps_evidence() => {
                let remaining = deadline.saturating_duration_since(Instant::now());
                let rights = workers::steps::read_rights(probe_request.clone(), tools, remaining).await;
                // A login confirms the id only if it fails under another one.
                let misnamed = LoginProbeRequest { login: Login::new(UNKNOWN_KEY, password), ..probe_request };
                let is_assumed = is_assumed && !is_refused(call, misnamed, deadline).await;
                return LoginResult::Accepted { username: username.clone(), times, rights, is_assumed };
            }
            (Liveness::Live, _) => {
                let needs_proof = !is_issued && call.is_limited(state);
                if needs_proof && !refuses_wrong_password(call, probe_request, deadline).await {
                    return LoginResult::AcceptedWithoutProof(username.clone());
                }
                return LoginResult::Accepted { username: username.clone(), times, rights: Ok(None), is_assumed };
            }
            (Liveness::Refused | Liveness::Absent, reason) => refusals.push(reason),
            (Liveness::Unknown, reason) if is_issued => return LoginResult::Unmatched(reason),
            (Liveness::Unknown, reason) => return LoginResult::Unknown(reason),
        }
    }
    LoginResult::Refused(refusals.join("; "))
}

async fn refuses_wrong_password(call: &ApiCall, mut request: LoginProbeRequest, deadline: Instant) -> bool {
    let wrong = request.login.material.with_all_replaced(&Password::generate(&SecretPolicy::default()));
    request.login = Login::new(&request.login.principal, wrong);
    is_refused(call, request, deadline).await
}

async fn is_refused(call: &ApiCall, request: LoginProbeRequest, deadline: Instant) -> bool {
    let probe = workers::try_login(request, Arc::clone(&call.context.tools), TIMEOUT);
    matches!(timeout_at(deadline, probe).await, Ok((Liveness::Refused, _)))
}

/// The target as it will be after the request.
fn planned_target(
    state: &State,
    planned: &[(PlannedChange, Command)],
    put: &PutCredential,
) -> Option<Target> {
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
pub(super) async fn check_targets(
    call: &ApiCall,
    before: &State,
    simulation: &ApplySimulation,
    planned: &[(PlannedChange, Command)],
    mut notes: NotesByCommand,
) -> Result<NotesByCommand, CallError> {
    let deadline = Instant::now() + TIMEOUT;
    let after = &simulation.after;
    let checks = planned.iter().zip(&simulation.outcomes).map(|((_, command), outcome)| {
        let is_changed = *outcome != CommandEffect::Unchanged;
        if is_changed { preflight_check_for(call, before, after, command) } else { None }
    });
    let checks: Vec<_> = checks.map(|check| run_check(call, check, deadline)).collect();
    let pending = planned
        .iter()
        .map(|(_, command)| pending_changes::describe(call, [before, after], command, deadline));
    let pending: Vec<_> = pending.collect();
    let (results, pending) = tokio::join!(
        stream::iter(checks).buffered(MAX_CONCURRENT_CHECKS).collect::<Vec<_>>(),
        stream::iter(pending).buffered(MAX_CONCURRENT_CHECKS).collect::<Vec<_>>()
    );
    notes.iter_mut().zip(pending).for_each(|(notes, pending)| notes.extend(pending));
    for (((change, command), result), notes) in planned.iter().zip(results).zip(&mut notes) {
        match result {
            // Clients of release 0.4 recognize this note by its start.
            Err(fault) => notes
                .add(NoteCode::TargetUnchecked, format!("the target was not asked what it lacks: {fault}")),
            Ok(issues) => {
                if let Some(refused) = issues.iter().find(|issue| issue.severity == IssueSeverity::Refused) {
                    call.record_object(change.kind.as_str(), &change.name);
                    let problem = format!("{} `{}`: {}", change.kind, change.name, describe_issue(refused));
                    return Err(CallError::refused(Code::InvalidRequest, problem));
                }
                notes.add_issues(&issues);
            }
        }
        if let Command::PutSchedule(put) = command
            && !is_existing_schedule(before, change)
        {
            notes.extend(no_consumer_warning(after, put));
            notes.extend(no_token_lifetime_warning(after, put));
            notes.extend(rotation_frequency_warning(after, put));
        }
        if let Command::PutCredential(put) = command {
            add_legacy_notes(after, put, notes);
            notes.extend(deployment_warnings(after, put));
            let shared = after
                .credentials()
                .get(&put.name)
                .map(|credential| shared_admin_issues(after, &*call.context.keys, credential));
            notes.add_issues(shared.iter().flatten());
        }
        if let Command::PutConsumer(put) = command {
            notes.extend(after.sharing_warning(put));
        }
        if let Command::PutLeaseTemplate(put) = command {
            notes.extend(no_expiry_warning(after, &put.target, "lease"));
        }
        if let Command::PutTarget(put) = command {
            let system = ManagedSystem::Target(put.name.clone());
            let admin_credential = if put.admin.is_some() { before.access_credential(&system) } else { None };
            notes.extend(admin_credential.map(|credential| {
                format!(
                    "Revolve logs in with credential `{}`: rotate that next; see `revolve help own-logins`",
                    credential.name
                )
            }));
            notes.extend(missing_admin_secret_warning(after, put));
            notes.extend(old_address_warning(before, after, put));
        }
    }
    Ok(notes)
}

fn add_legacy_notes(state: &State, put: &PutCredential, notes: &mut ChangeNotes) {
    if state.lacks_schedule_and_exception(&put.name) {
        notes.add(NoteCode::NoSchedule, NO_SCHEDULE_WARNING.to_owned());
    } else {
        notes.extend(state.legacy_warnings(&put.name));
    }
}

/// Returns no issues if `check` is `None`.
async fn run_check(
    call: &ApiCall,
    check: Option<TargetCheck>,
    deadline: Instant,
) -> Result<Vec<PreflightIssue>, Fault> {
    let Some(check) = check else { return Ok(Vec::new()) };
    let result = timeout_at(deadline, workers::check(check, Arc::clone(&call.context.tools), TIMEOUT)).await;
    result.unwrap_or_else(|_| Err(Fault::unreachable("the target did not respond in time")))
}

fn is_existing_schedule(state: &State, change: &PlannedChange) -> bool {
    change.kind == Kind::Schedule && change.name.parse().is_ok_and(|name| state.schedules().contains(&name))
}

pub(crate) fn describe_issue(issue: &PreflightIssue) -> String {
    match &issue.fix {
        Some(statement) => format!("{}; run: {statement}", issue.message),
        None => issue.message.clone(),
    }
}

fn preflight_check_for(
    call: &ApiCall,
    before: &State,
    after: &State,
    command: &Command,
) -> Option<TargetCheck> {
    let (mut template, mut credential_name) = (None, None);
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
        credential_name = Some(&put.name);
        (&put.target, Some(put.strategy.clone()))
    } else {
        return None;
    };
    let credential = credential_name.and_then(|name| after.credentials().get(name));
    let mut target = match credential {
        Some(credential) => task::credential_target(after, credential).ok()?,
        None => after.targets().get(name)?.clone(),
    };
    let access = access::target_access(after, &*call.context.keys, &target).ok()?;
    if access.is_none() && lacks_admin_secret(&target) {
        return None;
    }
    let is_own_login = credential.is_some_and(Credential::is_admin_of_own_target);
    // A credential's check does not cover the target's break-glass roles.
    if strategy.is_some() {
        target.break_glass_roles.clear();
    }
    // Some kinds validate their settings against the roles that they grant.
    if let Some(template) = template.as_ref().filter(|template| template.permissions.is_none()) {
        target.break_glass_roles = vec![template.role.clone()];
    }
    let lifetime = credential_name.and_then(|credential| task::required_lifetime(after, credential));
    let recorded = credential.and_then(|credential| task::stored_principals_for_check(after, credential));
    let login = adopted_key(call, after, &target, command);
    let recorded_rights = credential_name.and_then(|name| after.recorded_rights(name)).cloned();
    Some(TargetCheck {
        target,
        access,
        strategy,
        candidate: login.clone(),
        login,
        lifetime,
        is_own_login,
        recorded,
        recorded_rights,
        template,
    })
}

/// Returns the key that `command` adopts, if the target's preflight check needs it.
fn adopted_key(call: &ApiCall, state: &State, target: &Target, command: &Command) -> Option<Login> {
    let Command::PutCredential(put) = command else { return None };
    let rules = find_target_kind(&target.provider).ok()?.key_rules(target);
    if !rules.has_restrictions_per_key {
        return None;
    }
    let adopt = put.adopt.as_ref()?;
    let text = call.context.keys.open(state, &adopt.sealed, &associated::version(&put.name, adopt.version));
    Some(Login::new(&adopt.username, Material::from_text(text.ok()?)))
}

fn lacks_admin_secret(target: &Target) -> bool {
    target.admin.is_none()
        && find_target_kind(&target.provider).is_ok_and(|kind| kind.description().needs_access())
}

/// Warns if the target has no admin secret, without which Revolve cannot act on it.
fn missing_admin_secret_warning(after: &State, put: &PutTarget) -> Option<String> {
    let is_missing = after.targets().get(&put.name).is_some_and(lacks_admin_secret);
    is_missing.then(|| format!("nothing can be rotated at `{}` before it has its `adminPassword`", put.name))
}

/// Warns about logins that were created at the target's previous address.
fn old_address_warning(state: &State, after: &State, put: &PutTarget) -> Option<String> {
    let old = state.targets().get(&put.name)?;
    let moved = Target { params: put.params.clone(), ..old.clone() };
    let kind = find_target_kind(&old.provider).ok()?;
    if kind.server_address(old) == kind.server_address(&moved) {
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
            "{versions} logins and {grants} temporary users were created at the old address: {consequence}"
        )
    })
}

fn rotation_frequency_warning(state: &State, put: &PutSchedule) -> Option<String> {
    let Timing::Every { period, .. } = put.timing else { return None };
    let credential = state.credentials().get(&put.credential)?;
    let lifetime = credential.key_ring_policy().token_lifetime;
    if lifetime > period {
        return Some(format!(
            "each rotation of `{}` lasts for its `keyRing.tokenLifetime` of {lifetime}, and the runs in that time are left out",
            credential.name
        ));
    }
    let mut stores = credential.stores.iter().filter_map(|placement| state.stores().get(&placement.store));
    stores.find_map(|store| store::find_store_kind(&store.kind).ok()?.frequency_warning(period))
}

/// Only keys that Revolve generates sign tokens. A trust bundle waits for its certificates instead.
fn no_token_lifetime_warning(state: &State, put: &PutSchedule) -> Option<String> {
    let credential = state.credentials().get(&put.credential).filter(|row| state.has_key_ring(row))?;
    let (policy, target) = (credential.key_ring_policy(), state.targets().get(&credential.target)?);
    let is_generated =
        find_target_kind(&target.provider).ok()?.capabilities(target).origin == ValueOrigin::Generated;
    (is_generated && policy.token_lifetime.0 == 0 && !policy.encrypts_data).then(|| {
        format!(
            "`{}` has no `keyRing.tokenLifetime`: its old tokens are refused once every required signer has switched, \
             or after {} (`overlapMax`) if it has no required signer",
            credential.name, put.policy.overlap_max
        )
    })
}

/// Revolve cannot tell whether one of the credential's consumers stands for a store's readers, so it always warns.
fn deployment_warnings(state: &State, put: &PutCredential) -> Vec<String> {
    let stores = put.stores.iter().filter_map(|placement| state.stores().get(&placement.store));
    stores
        .filter(|declared| store::find_store_kind(&declared.kind).is_ok_and(|kind| kind.needs_deployment()))
        .map(|declared| {
            format!(
                "the code behind store `{}` keeps the old value until it is deployed again: unless its pipeline is a \
                 required consumer, a rotation ends that value while it is in use; see `revolve help stores`",
                declared.name
            )
        })
        .collect()
}

/// Warns how long the old login keeps working after a rotation if no required consumer acknowledges the switch.
fn no_consumer_warning(state: &State, put: &PutSchedule) -> Option<String> {
    let credential = state.credentials().get(&put.credential)?;
    let has_required_consumer = |credential: &Credential| {
        let mut consumers = state.consumers().values().filter(|consumer| consumer.required);
        consumers
            .any(|consumer| consumer.subscription.covers_credential(&credential.name, &credential.target))
    };
    if has_required_consumer(credential) || credential.settings.access_for.is_some() {
        return None;
    }
    let has_optional_consumer = state.consumers().values().any(|it| state.is_readable_by(credential, it));
    let (consumer, nobody) =
        if has_optional_consumer { ("required consumer", "waited for") } else { ("consumer", "notified") };
    let is_kept_while_used =
        state.level() >= Level::SIXTH && put.policy.on_overlap_end == OverlapEndAction::Hold;
    let extension = if is_kept_while_used { ", and longer while the target shows it in use" } else { "" };
    Some(match credential.strategy {
        Strategy::SingleUser { .. } => format!(
            "`{}` has one user and no {consumer}: the old password stops working with each rotation, and nobody is {nobody}",
            credential.name
        ),
        Strategy::AlternatingUsers { .. } | Strategy::Overlapping { .. } => format!(
            "`{}` has no {consumer}: after each rotation the old login works for {} more, or until the next one{extension}",
            credential.name, put.policy.overlap_max
        ),
    })
}
