//! Reads the current value of a credential from the store `builtin`.

use std::collections::BTreeMap;

use api::v1;
use model::{
    State,
    access::token::Role,
    command::RecordRead,
    feed::event::{Event, EventSubject},
    level::Level,
    name::{CredentialName, TargetName},
    refusal::Code,
    resource::{
        credential::{Credential, Version, VersionState},
        target::Target,
    },
    sealed::associated,
};
use provider_sdk::{Material, secret::PASSWORD, target::kind};
use secrecy::ExposeSecret as _;

use crate::{auth::authenticator::Caller, error::CallError, reconcile::task, service::call::Call};

/// Responds only after the read is recorded in the audit log.
pub(super) async fn get_secret(
    call: &Call,
    request: v1::GetSecretRequest,
) -> Result<v1::GetSecretResponse, CallError> {
    call.note_object("credential", &request.credential);
    let name: CredentialName = api::parse("credential", &request.credential)?;
    let state = call.current_state().await?;
    let credential = find(&state, &call.caller, &name)?;
    read(call, &state, credential, readable(&state, credential)?).await
}

pub(crate) async fn read(
    call: &Call,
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
    let reader = call.caller.consumer.clone().filter(|_| state.level() >= Level::SECOND);
    let is_watched = reader.is_some() && state.level() >= Level::THIRD;
    let address = if is_watched { call.address.clone() } else { String::new() };
    call.propose(RecordRead { credential: name.clone(), version: version.number, reader, address }).await?;
    let is_gate = call.caller.consumer.as_ref().is_some_and(|consumer| state.check_gate(consumer).is_ok());
    let connection = if is_gate { address_for_gate } else { address_of };
    Ok(v1::GetSecretResponse {
        version: version.number,
        username: version.principal.clone(),
        password: material.get(PASSWORD).to_owned(),
        connection: task::target_of(state, credential).map(|target| connection(&target)).unwrap_or_default(),
        secrets: beside_password(&material),
    })
}

fn beside_password(material: &Material) -> BTreeMap<String, String> {
    let others = material.iter().filter(|(name, _)| *name != PASSWORD);
    others.map(|(name, secret)| (name.to_owned(), secret.expose_secret().to_owned())).collect()
}

pub(super) fn connection(state: &State, target: &TargetName) -> BTreeMap<String, String> {
    state.targets().get(target).map(address_of).unwrap_or_default()
}

/// A gate also gets the standbys, among which it finds the primary after a failover.
pub(crate) fn address_for_gate(target: &Target) -> BTreeMap<String, String> {
    let mut address = address_of(target);
    let standbys = kind(&target.provider).map(|kind| kind.standbys(target)).unwrap_or_default();
    if !standbys.is_empty() {
        address.insert("standbys".to_owned(), standbys.join(","));
    }
    address
}

fn address_of(target: &Target) -> BTreeMap<String, String> {
    let Ok(address) = kind(&target.provider).and_then(|kind| kind.address(target)) else {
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

/// A consumer must be able to read the value that it has to switch to.
fn is_about(event: &Event, name: &CredentialName) -> bool {
    matches!(&event.about, EventSubject::Version { credential, .. } if credential == name)
}

/// Returns the same error to a consumer for a credential that it may not read as for one that does not exist.
pub(crate) fn find<'a>(
    state: &'a State,
    caller: &Caller,
    name: &CredentialName,
) -> Result<&'a Credential, CallError> {
    let credential = state.credentials().get(name);
    if matches!(caller.role, Role::Consumer) {
        let consumer = caller.consumer.as_ref().and_then(|consumer| state.consumers().get(consumer));
        if let Some(consumer) = consumer
            && let Some(event) = state.suspended_for(consumer, state.now())
            && !state.outstanding_of(consumer).any(|event| is_about(event, name))
        {
            let message = format!(
                "consumer `{}` did not enforce revision {} in time, and gets no other secret until it does",
                consumer.name, event.revision
            );
            return Err(CallError::refused(Code::ConsumerSuspended, message));
        }
        return credential
            .filter(|row| row.settings.access_for.is_none())
            .filter(|row| consumer.is_some_and(|c| c.subscription.covers_credential(name, &row.target)))
            .ok_or_else(|| {
                let message = format!("credential `{name}` is not covered by the subscription");
                CallError::refused(Code::PermissionDenied, message)
            });
    }
    credential.ok_or_else(|| {
        CallError::refused(Code::UnknownCredential, format!("there is no credential `{name}`"))
    })
}

fn readable<'a>(state: &'a State, credential: &Credential) -> Result<&'a Version, CallError> {
    let name = &credential.name;
    let refuse = |message: String| Err(CallError::refused(Code::NoSecret, message));
    let Some(number) = credential.current else {
        return refuse(format!("credential `{name}` has no active version"));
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
