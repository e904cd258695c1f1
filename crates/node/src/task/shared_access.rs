//! Several targets can be declared with one administrative secret. When a credential rotates it for one of them (the
//! leader), the others follow: they use the new value too. A target that cannot follow blocks the rotation.

use std::collections::BTreeSet;

use model::{
    State,
    resource::{
        credential::{Credential, ManagedSystem},
        target::Target,
    },
};
use provider_sdk::{Material, PreflightIssue, ValueOrigin, target::kind_of};

use super::{
    SecretCipher, TaskError,
    access::{declared_access, declared_store_access, parse_store_access},
    open_version,
};

/// Shorter values are not compared, or the owner of a credential could test guesses at Revolve's own secrets.
const MIN_COMPARED_BYTES: usize = 32;

/// Finds the credential that rotates a target's administrative login. It may be declared for another target at the same
/// server. Both must then be declared with the same secret, which proves that this target is entitled to the login.
pub fn admin_credential<'a>(
    state: &'a State,
    secrets: &dyn SecretCipher,
    target: &'a Target,
) -> Result<Option<&'a Credential>, TaskError> {
    let credential_for =
        |target: &Target| state.access_credential(&ManagedSystem::Target(target.name.clone()));
    if let Some(admin_login) = credential_for(target) {
        return Ok(Some(admin_login));
    }
    let at_same_service =
        state.targets_with_rotated_access().filter(|leader| may_follow(state, target, leader));
    for leader in state.targets_with_same_admin(target).chain(at_same_service) {
        let Some((admin_login, link)) =
            credential_for(leader).and_then(|row| Some((row, row.settings.access_for.as_ref()?)))
        else {
            continue;
        };
        let [one, other] = [target, leader].map(|target| declared_access(state, secrets, target));
        if one?
            .zip(other?)
            .is_some_and(|(one, other)| is_same_secret(one.get(&link.field), other.get(&link.field)))
        {
            return Ok(Some(admin_login));
        }
    }
    Ok(None)
}

/// The targets that sign in with `credential`.
pub(super) fn targets_using<'a>(
    state: &'a State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<Vec<&'a Target>, TaskError> {
    let mut targets = Vec::new();
    for target in state.targets().values() {
        if admin_credential(state, secrets, target)?.is_some_and(|used| used.name == credential.name) {
            targets.push(target);
        }
    }
    Ok(targets)
}

/// Reports, for each other target or store that has the same login, whether it follows the rotation of `credential`.
pub(crate) fn shared_admin_issues(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Vec<PreflightIssue> {
    find_sharing(state, secrets, credential).unwrap_or_else(|error| {
        vec![PreflightIssue::notice(format!(
            "it is not known whether other targets share this login: {error}"
        ))]
    })
}

fn find_sharing(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<Vec<PreflightIssue>, TaskError> {
    let Some(link) = &credential.settings.access_for else {
        return find_systems_declared_with(state, secrets, credential);
    };
    let (leader, declared) = match &link.system {
        ManagedSystem::Target(name) => {
            let leader = state.targets().get(name);
            (leader, leader.map(|target| declared_access(state, secrets, target)).transpose()?.flatten())
        }
        ManagedSystem::Store(name) => {
            let store = state.stores().get(name);
            let parse = |store| parse_store_access(store, declared_store_access(state, secrets, store)?);
            (None, store.map(parse).transpose()?.flatten())
        }
    };
    let declared = declared.unwrap_or_default();
    let has_secret = |access: Option<Material>| {
        access.is_some_and(|access| {
            access.iter().any(|(name, _)| is_same_secret(access.get(name), declared.get(&link.field)))
        })
    };
    // A key that a service has issued is deleted for everyone. A password or an SSH key ends only at its own servers.
    let ends_everywhere = state.targets().get(&credential.target).is_some_and(|target| {
        kind_of(target).is_ok_and(|kind| kind.capabilities(target).origin == ValueOrigin::Issued)
    }) && has_live_version_with(state, secrets, credential, declared.get(&link.field))?;
    let locked_out = |system: ManagedSystem| {
        PreflightIssue::blocking(format!(
            "`{system}` is declared with the same secret and cannot follow this credential, so a rotation would lock Revolve \
             out there: give it a secret of its own"
        ))
    };
    let mut issues = Vec::new();
    for other in state.targets().values().filter(|other| !link.is_target(&other.name)) {
        let used = admin_credential(state, secrets, other)?;
        let shares = format!("target `{}` has the same administrative user", other.name);
        let has_common_destination =
            || leader.is_some_and(|leader| !destinations(leader).is_disjoint(&destinations(other)));
        if used.is_some_and(|used| used.name == credential.name) {
            issues.push(PreflightIssue::notice(format!("{shares}, and follows this credential")));
        } else if let Some(leader) =
            leader.filter(|leader| state.targets_with_same_admin(leader).any(|it| it.name == other.name))
        {
            issues.push(PreflightIssue::blocking(format!(
                "{shares}, but was declared with another password, so a rotation would lock Revolve out there: declare it \
                 with the `adminPassword` of `{}`",
                leader.name
            )));
        } else if used.is_none()
            && (ends_everywhere || has_common_destination())
            && has_secret(declared_access(state, secrets, other)?)
        {
            issues.push(locked_out(ManagedSystem::Target(other.name.clone())));
        }
    }
    if !ends_everywhere {
        return Ok(issues);
    }
    for store in state.stores().values() {
        let system = ManagedSystem::Store(store.name.clone());
        if state.access_credential(&system).is_none()
            && has_secret(parse_store_access(store, declared_store_access(state, secrets, store)?)?)
        {
            issues.push(locked_out(system));
        }
    }
    Ok(issues)
}

/// Reports the targets and stores that sign in with the current key of a credential that has no `accessFor`. They keep
/// their declared secret, so its rotation would lock Revolve out.
fn find_systems_declared_with(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<Vec<PreflightIssue>, TaskError> {
    let is_issued = state.targets().get(&credential.target).is_some_and(|target| {
        kind_of(target).is_ok_and(|kind| kind.capabilities(target).origin == ValueOrigin::Issued)
    });
    let current = match credential.current {
        Some(number) if is_issued => open_version(state, secrets, &credential.name, number)?,
        Some(_) | None => None,
    };
    let Some(key) = current.map(|version| version.login.material) else { return Ok(Vec::new()) };
    let parts = Vec::from_iter(
        key.iter().map(|(name, _)| key.get(name)).filter(|part| part.len() >= MIN_COMPARED_BYTES),
    );
    let has_key = |access: Option<Material>| {
        let access = access.unwrap_or_default();
        !parts.is_empty()
            && parts.iter().all(|part| access.iter().any(|(name, _)| is_same_secret(access.get(name), part)))
    };
    let mut systems = Vec::new();
    for target in state.targets().values() {
        if has_key(declared_access(state, secrets, target)?)
            && admin_credential(state, secrets, target)?.is_none()
        {
            systems.push(ManagedSystem::Target(target.name.clone()));
        }
    }
    for store in state.stores().values() {
        let system = ManagedSystem::Store(store.name.clone());
        if state.access_credential(&system).is_none()
            && has_key(parse_store_access(store, declared_store_access(state, secrets, store)?)?)
        {
            systems.push(system);
        }
    }
    let describe = |system: &ManagedSystem| {
        PreflightIssue::blocking(format!(
            "`{system}` is declared with this credential's key, so a rotation would lock Revolve out there: give it a key \
             of its own, or see `revolve help own-logins`"
        ))
    };
    Ok(systems.iter().map(describe).collect())
}

/// Whether `secret` is a live version of the credential. If it is not, no rotation of the credential ends it.
fn has_live_version_with(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
    secret: &str,
) -> Result<bool, TaskError> {
    for version in state.versions_of(&credential.name).filter(|version| version.state.is_live()) {
        let opened = open_version(state, secrets, &credential.name, version.number)?;
        if opened.is_some_and(|opened| is_same_secret(opened.login.password(), secret)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether `target` would send the secret only where `leader` sends it too. An operator's target never follows, because
/// its declared secret may be one that has leaked.
fn may_follow(state: &State, target: &Target, leader: &Target) -> bool {
    if (&target.provider, &target.network) != (&leader.provider, &leader.network)
        || state.target_operator(&target.name).is_some()
    {
        return false;
    }
    let own = destinations(target);
    !own.is_empty() && own.is_subset(&destinations(leader))
}

fn destinations(target: &Target) -> BTreeSet<String> {
    kind_of(target).map(|kind| kind.access_destinations(target)).unwrap_or_default()
}

/// A secret that was read from a file can end with a line break.
fn is_same_secret(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|secret| secret.trim_end_matches(['\r', '\n']).as_bytes());
    !one.is_empty() && aws_lc_rs::constant_time::verify_slices_are_equal(one, other).is_ok()
}
