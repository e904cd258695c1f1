//! Checks declared resources against their targets. Anything that would block a rotation is reported before one is due.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use api::note::NoteCode;
use document::kind::Kind;
use futures::{StreamExt as _, stream};
use model::{
    State,
    command::{Command, PutCredential, PutSchedule, PutTarget},
    level::Level,
    outcome::CommandEffect,
    process::grant::Grant,
    refusal::Code,
    resource::{
        credential::{Credential, ManagedSystem, NO_SCHEDULE_WARNING, Strategy, Version},
        schedule::OverlapEndAction,
        target::Target,
    },
    sealed::associated,
    timing::Timing,
};
use provider_sdk::{
    Fault, IssueSeverity, Login, Material, PreflightIssue, ValueOrigin, store, target::find_target_kind,
};
use text::truncate::join_truncated;
use tokio::time::{Instant, timeout_at};
use workers::task::TargetCheck;

use super::{ApplySimulation, PlannedChange, notes::ChangeNotes, pending_changes};
use crate::{
    error::CallError,
    service::{
        admin::{check::store_readers_notice, secret::connection_params, status},
        call::ApiCall,
        expiry_warning::no_expiry_warning,
    },
    task::{self, access, shared_access::shared_admin_issues},
};

/// Time limit for all targets together, because the caller waits for it.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const MAX_CONCURRENT_CHECKS: usize = 8;
const MAX_NAMED_CONSUMERS: usize = 10;

/// The notes of each command, in command order.
pub(super) type NotesByCommand = Vec<ChangeNotes>;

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
    add_store_reader_notices([before, after], planned, &mut notes);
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
            notes.extend(restart_warning(before, after, put));
        }
    }
    Ok(notes)
}

/// Warns once for each credential, at the first change that concerns it.
fn add_store_reader_notices(
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
    notes: &mut [ChangeNotes],
) {
    let mut warned = BTreeSet::new();
    for ((_, command), notes) in planned.iter().zip(notes) {
        for credential in credentials_with_stores_of(after, command) {
            let is_new = |old| store_readers_notice(before, old).is_none();
            if warned.insert(&credential.name)
                && before.credentials().get(&credential.name).is_none_or(is_new)
            {
                notes.add_issues(&store_readers_notice(after, credential));
            }
        }
    }
}

/// The credentials with stores whose overlap `command` can shorten.
fn credentials_with_stores_of<'a>(state: &'a State, command: &Command) -> Vec<&'a Credential> {
    let mut credentials = if let Command::PutCredential(put) = command {
        Vec::from_iter(state.credentials().get(&put.name))
    } else if let Command::PutSchedule(put) = command {
        Vec::from_iter(state.credentials().get(&put.credential))
    } else if let Command::PutConsumer(put) = command
        && let Some(consumer) = state.consumers().get(&put.name)
    {
        let is_covered = |it: &&Credential| consumer.subscription.covers_credential(&it.name, &it.target);
        state.credentials().values().filter(is_covered).collect()
    } else {
        Vec::new()
    };
    credentials.retain(|credential| !credential.stores.is_empty());
    credentials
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

/// The feed announces no change of an address, so applications keep the one that they have read with their login.
fn restart_warning(before: &State, after: &State, put: &PutTarget) -> Option<String> {
    if connection_params(before, &put.name) == connection_params(after, &put.name) {
        return None;
    }
    let delivered = after.credentials().values().filter(|it| it.target == put.name && it.current.is_some());
    let delivered = Vec::from_iter(delivered.filter(|it| before.credentials().get(&it.name).is_some()));
    let consumers = after.consumers().values().filter(|consumer| {
        !consumer.settings.gate && delivered.iter().any(|it| after.is_readable_by(it, consumer))
    });
    let names = Vec::from_iter(consumers.map(|consumer| format!("`{}`", consumer.name)));
    (!names.is_empty()).then(|| {
        format!(
            "running instances of {} keep the old address until the next rotation: restart them, and delete an \
             agent's files before you start it again",
            join_truncated(&names, MAX_NAMED_CONSUMERS)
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
