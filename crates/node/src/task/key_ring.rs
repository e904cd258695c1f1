//! Opens the keys of a ring, and collects the check URLs of its verifiers.

use std::cmp::Reverse;

use model::{
    State,
    process::{attempt::Step, rotation::Rotation},
    resource::{credential::Credential, target::Target},
};
use provider_sdk::key_ring::{CA_CERTIFICATE, CHECK_URL_PREFIX, CURRENT_CA_PARAM, KeyRing, USED_KEYS_PARAM};
use provider_sdk::{ValueOrigin, target::kind_of};
use workers::task::{RingContext, RotationContext};

use super::{SecretCipher, TaskError, credential_target, open_version};

pub(crate) fn open_ring(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
) -> Result<KeyRing, TaskError> {
    let numbers = state.key_ring(credential).iter().map(|version| version.number).collect();
    open_keys(state, secrets, credential, credential.current, numbers)
}

/// Adds the ring as it will be after `step`. The stores move into the ring's context, so that no step writes a raw key.
pub(super) fn add_ring(
    state: &State,
    secrets: &dyn SecretCipher,
    (credential, rotation): (&Credential, &Rotation),
    step: Step,
    context: &mut RotationContext,
) -> Result<(), TaskError> {
    let mut numbers: Vec<u32> = state.key_ring(credential).iter().map(|version| version.number).collect();
    let mut current = credential.current;
    match step {
        Step::Install => numbers.extend(rotation.to),
        Step::Publish => current = rotation.to,
        Step::Retire => numbers.retain(|number| !rotation.retiring.contains(number)),
        Step::Rollback => {
            current = context.current.as_ref().map(|version| version.number);
            numbers.retain(|number| context.is_reverting || Some(*number) != rotation.to);
        }
        Step::Prepare
        | Step::Probe
        | Step::Verify
        | Step::Watch
        | Step::Sever
        | Step::ProveRefused
        | Step::Remove => {}
    }
    let keys = open_keys(state, secrets, credential, current, numbers)?;
    context.ring = Some(RingContext { keys, stores: std::mem::take(&mut context.placements) });
    Ok(())
}

/// The target of a credential, with the check URLs of the required verifiers that `rotation` has not excused.
pub(super) fn target_with_check_urls(
    state: &State,
    credential: &Credential,
    rotation: Option<&Rotation>,
) -> Result<Target, TaskError> {
    let mut target = credential_target(state, credential)?;
    if state.has_key_ring(credential) {
        let checked = state.verifiers_of(credential).filter(|consumer| {
            rotation.map_or(consumer.required, |rotation| !state.is_excused(rotation, consumer))
        });
        target.params.extend(checked.filter_map(|consumer| {
            Some((
                format!("{CHECK_URL_PREFIX}{}", consumer.name),
                consumer.check_url(&credential.name)?.to_owned(),
            ))
        }));
    }
    Ok(target)
}

/// Adds the parameters for issuing: the CA that must sign a certificate, and the keys that a ring must not use again.
pub(super) fn add_authorities(
    state: &State,
    secrets: &dyn SecretCipher,
    (credential, rotation): (&Credential, &Rotation),
    target: &mut Target,
) -> Result<(), TaskError> {
    if let Some(name) = &credential.settings.issued_by {
        let bundle = state
            .credentials()
            .get(name)
            .ok_or_else(|| TaskError::NotFound(format!("credential `{name}`")))?;
        let ring = open_ring(state, secrets, bundle)?;
        let current = ring.current_key().map_or("", |login| login.material.get(CA_CERTIFICATE));
        target.params.insert(CURRENT_CA_PARAM.to_owned(), current.to_owned());
    }
    if is_trust_bundle(target) {
        let others =
            state.versions_of(&credential.name).filter(|version| Some(version.number) != rotation.to);
        let used: Vec<_> =
            others.chain(state.revoked_keys()).map(|version| version.principal.as_str()).collect();
        target.params.insert(USED_KEYS_PARAM.to_owned(), used.join(","));
    }
    Ok(())
}

pub(super) fn is_trust_bundle(target: &Target) -> bool {
    target.profile().has_key_ring
        && kind_of(target).is_ok_and(|kind| kind.capabilities(target).origin == ValueOrigin::Issued)
}

fn open_keys(
    state: &State,
    secrets: &dyn SecretCipher,
    credential: &Credential,
    current: Option<u32>,
    mut numbers: Vec<u32>,
) -> Result<KeyRing, TaskError> {
    numbers.sort_by_key(|number| (Some(*number) != current, Reverse(*number)));
    numbers.dedup();
    let mut keys = Vec::new();
    for number in numbers {
        let opened = open_version(state, secrets, &credential.name, number)?;
        keys.extend(opened.filter(|key| !key.login.material.is_empty()).map(|key| (number, key.login)));
    }
    // The current key was sorted first. If it has no value, the ring has no current key.
    let current = keys.first().map(|(number, _)| *number).filter(|first| Some(*first) == current);
    Ok(KeyRing { current, keys })
}
