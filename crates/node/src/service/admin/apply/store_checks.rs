//! Checks the stores of declared credentials before a rotation writes to them. Another credential may use the same
//! secret, access may be denied, or the application may read keys that Revolve would not write.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use document::FieldError;
use futures::{StreamExt as _, stream};
use model::{
    State,
    command::{Command, PutCredential},
    level::Level,
    name::{CredentialName, StoreName},
    outcome::CommandEffect,
    refusal::Code,
    resource::{
        credential::{Credential, SecretPlacement, Strategy},
        target::Target,
    },
};
use provider_sdk::{
    IssueSeverity, Login, PreflightIssue, ValueOrigin,
    bundle::{Bundle, IN_PLACE, IN_PLACE_AT},
    secret::PASSWORD,
    store,
    target::TargetKind,
};
use secrecy::SecretString;
use tokio::time::{Instant, timeout_at};
use workers::steps::{RepairMode, StoreCheckReport};

use super::notes::ChangeNotes;
use super::{ApplySimulation, PlannedChange};
use crate::{
    error::CallError,
    service::call::ApiCall,
    task::{
        self,
        written_secrets::{WrittenSecret, list_written_secrets},
    },
};

/// Time limit for all stores together, because the caller waits for it.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONCURRENT_CHECKS: usize = 8;

/// Refuses keys that an older node of the cluster would not understand.
pub(super) fn check_key_level(placement: &SecretPlacement, level: Level) -> Result<(), FieldError> {
    if level < Level::FIFTH && placement.keys.values().any(|source| source == IN_PLACE) {
        return Err(FieldError::new("keys", super::super::store_scan::IN_PLACE_NEEDS_UPGRADE));
    }
    if level < Level::SIXTH && placement.keys.values().any(|source| source.starts_with(IN_PLACE_AT)) {
        return Err(FieldError::new(
            "keys",
            "`in-place at` needs feature level 6: finish upgrading the cluster first",
        ));
    }
    Ok(())
}

/// Refuses `in-place` for issued values that have no password. A rotation would notice that too late.
pub(super) fn check_in_place(placement: &SecretPlacement, kind: &dyn TargetKind) -> Result<(), FieldError> {
    if !placement.keys.values().any(|source| source == IN_PLACE || source.starts_with(IN_PLACE_AT)) {
        return Ok(());
    }
    let fields = match kind.key_variables() {
        Some(variables) if variables.field != PASSWORD => format!("`username` or `{}`", variables.field),
        None if kind.profile().is_certificate => "`certificate` or `private_key`".to_owned(),
        Some(_) | None => return Ok(()),
    };
    let problem = format!(
        "`{IN_PLACE}` replaces only passwords, and this target issues none: give each key the value {fields}"
    );
    Err(FieldError::new("keys", problem))
}

/// Refuses keys that no rotation could fill. Only a generated password has fields that are known before the first rotation.
pub(super) fn check_key_fields(
    put: &PutCredential,
    target: &Target,
    kind: &dyn TargetKind,
) -> Result<(), FieldError> {
    let has_keys = put.stores.iter().any(|placement| !placement.keys.is_empty());
    let is_generated = !matches!(put.strategy, Strategy::Overlapping { .. })
        && kind.capabilities(target).origin == ValueOrigin::Generated;
    // A kind generates its own value only if that is not a password.
    if !has_keys || !is_generated || !matches!(kind.generate_value(target), Ok(None)) {
        return Ok(());
    }
    let login = Login::new("user", SecretString::from("sample"));
    let Ok(sample) = Bundle::new(&put.name, 1, target, &login) else { return Ok(()) };
    for placement in &put.stores {
        sample.with_keys(&placement.keys).map_err(|error| FieldError::new("keys", error))?;
    }
    Ok(())
}

/// Inspects the stores of new and changed credentials and schedules, and adds warnings to `notes`.
pub(super) async fn check_stores(
    call: &ApiCall,
    before: &State,
    simulation: &ApplySimulation,
    planned: &[(PlannedChange, Command)],
    notes: &mut [ChangeNotes],
) -> Result<(), CallError> {
    let after = &simulation.after;
    let changed = planned.iter().zip(&simulation.outcomes).map(|((change, command), outcome)| {
        let is_credential =
            matches!(command, Command::PutCredential(_)) && *outcome != CommandEffect::Unchanged;
        let name = is_credential.then(|| change.name.parse::<CredentialName>().ok()).flatten();
        name.and_then(|name| after.credentials().get(&name))
            .filter(|credential| !credential.stores.is_empty())
    });
    let changed: Vec<Option<&Credential>> = changed.collect();
    for credential in changed.iter().flatten() {
        check_full_key_names(after, credential)?;
    }
    for (_, command) in planned {
        if let Command::PutStore(put) = command {
            check_format_change([before, after], &put.name)
                .inspect_err(|_| call.record_object("store", put.name.as_str()))?;
        }
    }
    check_no_shared_secrets(call, [before, after], planned, &simulation.outcomes, &changed)?;
    for (credential, notes) in changed.iter().zip(&mut *notes) {
        notes.extend(credential.iter().flat_map(|credential| unapproved_store_warnings(after, credential)));
    }
    let deadline = Instant::now() + TIMEOUT;
    let changed_names: BTreeSet<&CredentialName> =
        changed.iter().flatten().map(|credential| &credential.name).collect();
    let mut inspections = Vec::new();
    for (((_, command), outcome), credential) in planned.iter().zip(&simulation.outcomes).zip(&changed) {
        // A changed schedule is inspected too: its overlap may be shorter than the time for which readers cache the secret.
        let credential = if let Command::PutSchedule(put) = command
            && *outcome != CommandEffect::Unchanged
            && !changed_names.contains(&put.credential)
        {
            after.credentials().get(&put.credential).filter(|credential| !credential.stores.is_empty())
        } else {
            *credential
        };
        inspections.push(inspect_stores(call, after, credential, deadline));
    }
    let inspections: Vec<_> = stream::iter(inspections).buffered(MAX_CONCURRENT_CHECKS).collect().await;
    for (((change, command), mut inspection), notes) in planned.iter().zip(inspections).zip(notes) {
        if matches!(command, Command::PutSchedule(_)) {
            inspection.issues.retain(|issue| issue.severity == IssueSeverity::Notice);
        }
        if let Some(refused) = inspection.issues.iter().find(|issue| issue.severity == IssueSeverity::Refused)
        {
            call.record_object(change.kind.as_str(), &change.name);
            let problem = format!("credential `{}`: {}", change.name, refused.message);
            return Err(CallError::refused(Code::TakenByAnother, problem));
        }
        notes.add_issues(&inspection.issues);
    }
    Ok(())
}

/// A key may have slashes only if it is the full path of a secret, or already exists in one.
fn check_full_key_names(state: &State, credential: &Credential) -> Result<(), FieldError> {
    for placement in &credential.stores {
        let Some(declared) = state.stores().get(&placement.store) else { continue };
        let Ok(kind) = store::find_store_kind(&declared.kind) else { continue };
        for (key, source) in &placement.keys {
            if !key.contains('/') || source == IN_PLACE || source.starts_with(IN_PLACE_AT) {
                continue;
            }
            if state.level() < Level::SIXTH {
                let problem = format!(
                    "`{key}`: a key with `/` needs feature level 6: finish upgrading the cluster first"
                );
                return Err(FieldError::new("keys", problem));
            }
            if !kind.holds_only_password(declared) {
                let problem = format!("`{key}`: a key can contain `/` only in a store with `format: value`");
                return Err(FieldError::new("keys", problem));
            }
            kind.check_path(key).map_err(|error| FieldError::new("keys", error))?;
        }
    }
    Ok(())
}

/// Refuses a change to `format: value` that would turn a credential's key into a secret outside its team's `paths`.
fn check_format_change([before, after]: [&State; 2], name: &StoreName) -> Result<(), CallError> {
    let (Some(old), Some(new)) = (before.stores().get(name), after.stores().get(name)) else { return Ok(()) };
    let becomes_single_value = store::find_store_kind(&new.kind)
        .is_ok_and(|kind| kind.holds_only_password(new) && !kind.holds_only_password(old));
    if !becomes_single_value {
        return Ok(());
    }
    for credential in after.credentials().values() {
        let Some(identity) = after.identities().get(&credential.identity) else { continue };
        let placements = credential.stores.iter().filter(|placement| placement.store == *name);
        let mut keys =
            placements.flat_map(|placement| store::key_paths(new, &placement.path, &placement.keys));
        if let Some(key) = keys.find(|key| after.is_outside_team_paths(name, identity, key)) {
            let problem = format!(
                "store `{name}`: with `format: value`, credential `{}` would write the secret `{key}`, which is \
                 outside its team's `paths`: rename that key, or add it to the `paths`",
                credential.name
            );
            return Err(CallError::refused(Code::TakenByAnother, problem));
        }
    }
    Ok(())
}

/// Tells an admin that a store is an operator's, because its name alone does not show that.
fn unapproved_store_warnings(state: &State, credential: &Credential) -> Vec<String> {
    let stores = credential.stores.iter().map(|placement| &placement.store);
    let unapproved = stores.filter(|store| !state.is_store_approved_for(store, &credential.target));
    let warning = |store| {
        Some(format!(
            "operator `{}` chose store `{store}`, and may read the secret there",
            state.store_operator(store)?
        ))
    };
    unapproved.filter_map(warning).collect()
}

async fn inspect_stores(
    call: &ApiCall,
    after: &State,
    credential: Option<&Credential>,
    deadline: Instant,
) -> StoreCheckReport {
    let Some(credential) = credential else { return StoreCheckReport::default() };
    let unchecked = |reason: &str| StoreCheckReport {
        issues: vec![PreflightIssue::notice(format!(
            "the stores were not checked, because {reason}: run `revolve credential check {}`",
            credential.name
        ))],
        ..StoreCheckReport::default()
    };
    // If this node cannot unseal the secrets, the node that rotates may be able to.
    let Ok(publication) = task::build_publication(after, &*call.context.keys, credential) else {
        return unchecked("this node cannot read the secrets");
    };
    let tools = Arc::clone(&call.context.tools);
    let inspection = workers::check_stores(publication, tools, TIMEOUT, RepairMode::Never);
    timeout_at(deadline, inspection).await.unwrap_or_else(|_| unchecked("the time limit was reached"))
}

/// Refuses two credentials that would share one secret. Two stores with different access can point to the same backend.
fn check_no_shared_secrets(
    call: &ApiCall,
    [before, after]: [&State; 2],
    planned: &[(PlannedChange, Command)],
    outcomes: &[CommandEffect],
    changed: &[Option<&Credential>],
) -> Result<(), CallError> {
    let changed_stores = planned.iter().zip(outcomes).filter_map(|((_, command), outcome)| {
        let Command::PutStore(put) = command else { return None };
        if *outcome == CommandEffect::Unchanged { None } else { Some(&put.name) }
    });
    let changed_stores: BTreeSet<&StoreName> = changed_stores.collect();
    let changed: BTreeSet<&CredentialName> =
        changed.iter().flatten().map(|credential| &credential.name).collect();
    if changed_stores.is_empty() && changed.is_empty() {
        return Ok(());
    }
    let is_changed = |secret: &WrittenSecret<'_>| {
        changed.contains(&secret.credential.name) || changed_stores.contains(secret.store)
    };
    let mut owners: BTreeMap<String, WrittenSecret<'_>> = BTreeMap::new();
    for (location, secret) in after.credentials().values().flat_map(|it| list_written_secrets(after, it)) {
        let Some(other) = owners.insert(location.clone(), secret) else { continue };
        // Releases up to 0.5 accepted some shared secrets. They must not block other changes, such as a new token.
        let is_tolerated = || {
            ((secret.is_key || other.is_key) && secret.has_same_content(&other))
                || (secret.is_declared_in(before, &location) && other.is_declared_in(before, &location))
        };
        if (is_changed(&secret) || is_changed(&other)) && !is_tolerated() {
            let (secret, other) = if is_changed(&secret) { (secret, other) } else { (other, secret) };
            call.record_object("credential", secret.credential.name.as_str());
            return Err(CallError::refused(Code::TakenByAnother, secret.describe_conflict(&other)));
        }
    }
    Ok(())
}
