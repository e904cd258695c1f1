//! Reads the current value of a credential from the store `builtin`.

use std::collections::BTreeMap;

use api::v1;
use model::{
    State,
    access::token::Role,
    command::RecordSecretRead,
    feed::event::{Event, EventSubject},
    level::Level,
    name::{CredentialName, TargetName},
    refusal::Code,
    resource::{
        credential::{Credential, Version, VersionState},
        target::Target,
    },
    restore::SecretReader,
    sealed::associated,
};
use provider_sdk::{Material, secret::PASSWORD, target::find_target_kind};
use secrecy::ExposeSecret as _;

use crate::{
    auth::authenticator::Caller,
    error::CallError,
    service::{call::ApiCall, key_ring},
    task,
};

/// Responds only after the read is recorded in the audit log, unless it repeats a read that is already recorded.
pub(crate) async fn get_secret(
    call: &ApiCall,
    request: v1::GetSecretRequest,
) -> Result<v1::GetSecretResponse, CallError> {
    call.record_object("credential", &request.credential);
    let name: CredentialName = document::parse("credential", &request.credential)?;
    let state = call.current_state().await?;
    let credential = find_readable_credential(&state, &call.caller, &name)?;
    if state.has_key_ring(credential) {
        return key_ring::read_ring(call, &state, credential).await;
    }
    let current = readable_version(&state, &call.caller, credential)?;
    let starting = call.caller.consumer.as_ref().zip(call.starting_instance.as_deref());
    if starting.is_some() && state.must_delay_start(credential) {
        return Err(CallError::Withheld(format!(
            "the new version of `{name}` is being tested again, and the old one ends if the test passes"
        )));
    }
    let old = starting.and_then(|instance| state.old_version_to_start_with(instance, credential));
    read_secret_version(call, &state, credential, old.unwrap_or(current)).await
}

pub(crate) async fn read_secret_version(
    call: &ApiCall,
    state: &State,
    credential: &Credential,
    version: &Version,
) -> Result<v1::GetSecretResponse, CallError> {
    let name = &credential.name;
    let no_secret =
        || CallError::refused(Code::NoSecret, format!("version {} of `{name}` is erased", version.number));
    let sealed = version.sealed.as_ref().ok_or_else(no_secret)?;
    let associated_data = associated::version(name, version.number);
    let material = Material::from_text(call.context.keys.open(state, sealed, &associated_data)?);
    record_read(call, state, name, version.number).await?;
    let is_gate = call.caller.consumer.as_ref().is_some_and(|consumer| state.check_gate(consumer).is_ok());
    let params_of = if is_gate { gate_connection_params } else { target_connection_params };
    let target = task::credential_target(state, credential).ok();
    let mut connection = target.as_ref().map(params_of).unwrap_or_default();
    let mut secrets = secrets_except_password(&material);
    if let Some(target) = &target
        && let Ok(kind) = find_target_kind(&target.provider)
    {
        connection.extend(kind.connection_fields(target));
        connection.extend(kind.public_fields().iter().filter_map(|field| secrets.remove_entry(*field)));
    }
    Ok(v1::GetSecretResponse {
        version: version.number,
        username: version.principal.clone(),
        password: material.get(PASSWORD).to_owned(),
        connection,
        secrets,
    })
}

/// Audits a read, and fails if the model or a policy forbids it.
pub(crate) async fn record_read(
    call: &ApiCall,
    state: &State,
    name: &CredentialName,
    version: u32,
) -> Result<(), CallError> {
    // The audit record includes the consumer from feature level 2, and its address from level 3.
    let reader = if state.level() >= Level::SECOND { call.caller.consumer.clone() } else { None };
    let records_address = reader.is_some() && state.level() >= Level::THIRD;
    let address = if records_address { call.address.clone() } else { String::new() };
    let read = RecordSecretRead { credential: name.clone(), version, reader, address };
    call.context.repeated_reads.record_or_count(call, state, read).await
}

fn secrets_except_password(material: &Material) -> BTreeMap<String, String> {
    let others = material.iter().filter(|(name, _)| *name != PASSWORD);
    others.map(|(name, secret)| (name.to_owned(), secret.expose_secret().to_owned())).collect()
}

pub(crate) fn connection_params(state: &State, target: &TargetName) -> BTreeMap<String, String> {
    state.targets().get(target).map(target_connection_params).unwrap_or_default()
}

/// A gate also gets the standbys, among which it finds the primary after a failover.
pub(crate) fn gate_connection_params(target: &Target) -> BTreeMap<String, String> {
    let mut address = target_connection_params(target);
    let standbys = find_target_kind(&target.provider).map(|kind| kind.standbys(target)).unwrap_or_default();
    if !standbys.is_empty() {
        address.insert("standbys".to_owned(), standbys.join(","));
    }
    address
}

fn target_connection_params(target: &Target) -> BTreeMap<String, String> {
    let Ok(address) = find_target_kind(&target.provider).and_then(|kind| kind.address(target)) else {
        return BTreeMap::new();
    };
    let parts = [
        ("engine", Some(address.engine)),
        ("host", address.host),
        ("port", address.port.map(|port| port.to_string())),
        ("dbname", address.database),
    ];
    parts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn is_about_credential(event: &Event, name: &CredentialName) -> bool {
    matches!(&event.about, EventSubject::Version { credential, .. } if credential == name)
}

/// Returns the same error to a consumer for a credential that it may not read as for one that does not exist.
pub(crate) fn find_readable_credential<'a>(
    state: &'a State,
    caller: &Caller,
    name: &CredentialName,
) -> Result<&'a Credential, CallError> {
    let credential = state.credentials().get(name);
    if matches!(caller.role, Role::Consumer) {
        let consumer = caller.consumer.as_ref().and_then(|consumer| state.consumers().get(consumer));
        // A suspended consumer may still read a credential for which it has an outstanding event, so that it can switch.
        if let Some(consumer) = consumer
            && let Some(event) = state.suspending_event(consumer, state.now())
            && !state.outstanding_events(consumer).any(|event| is_about_credential(event, name))
        {
            let message = format!(
                "consumer `{}` did not enforce revision {} in time, and gets no other secret until it does",
                consumer.name, event.revision
            );
            return Err(CallError::refused(Code::ConsumerSuspended, message));
        }
        // No consumer may read a credential with which Revolve itself logs in (`access_for`).
        return credential
            .filter(|credential| credential.settings.access_for.is_none())
            .filter(|credential| {
                consumer.is_some_and(|c| c.subscription.covers_credential(name, &credential.target))
            })
            .ok_or_else(|| {
                let message = format!(
                    "credential `{name}` is not covered by the subscription: check its name, and the consumer's `subscription` and `owner`"
                );
                CallError::refused(Code::PermissionDenied, message)
            });
    }
    credential.ok_or_else(|| {
        CallError::refused(Code::UnknownCredential, format!("there is no credential `{name}`"))
    })
}

fn readable_version<'a>(
    state: &'a State,
    caller: &Caller,
    credential: &Credential,
) -> Result<&'a Version, CallError> {
    let name = &credential.name;
    let refuse = |message: String| Err(CallError::refused(Code::NoSecret, message));
    let reader = if caller.role == Role::Admin { SecretReader::Admin } else { SecretReader::Application };
    if let Some(reason) = state.reason_to_withhold_from(reader, credential) {
        return Err(CallError::Withheld(reason));
    }
    let Some(number) = credential.current else {
        let cause = state.explain_lost_secret(name).map(|cause| format!(". {cause}")).unwrap_or_default();
        return refuse(format!("credential `{name}` has no active version{cause}"));
    };
    if state.is_held(name, number) {
        return refuse(format!("version {number} of `{name}` is on hold"));
    }
    match state.versions().get(&(name.clone(), number)) {
        Some(version) if matches!(version.state, VersionState::Active) => Ok(version),
        Some(version) => refuse(format!("version {number} of `{name}` is {}", version.state.as_str())),
        None => refuse(format!("credential `{name}` has no active version")),
    }
}
