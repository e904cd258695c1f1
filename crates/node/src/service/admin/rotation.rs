//! Calls to list, abort, retry and confirm rotations.

use api::v1;
use model::{
    State,
    command::{AbortRotation, ConfirmStep, RetryRotation},
    features::leaks::fingerprint::EndedValue,
    name::{CredentialName, RotationId},
    process::rotation::Rotation,
    refusal::Code,
    resource::{consumer::Consumer, credential::Version},
    sealed::associated,
};
use secrecy::{ExposeSecret as _, SecretString};
use workers::channel::webhook::SigningKey;

use super::page;
use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn list_rotations(
    call: &ApiCall,
    request: v1::ListRotationsRequest,
) -> Result<v1::ListRotationsResponse, CallError> {
    let credential: Option<CredentialName> = match request.credential.as_str() {
        "" => None,
        name => Some(document::parse("credential", name)?),
    };
    let state = call.current_state().await?;
    let is_listed = |rotation: &Rotation| {
        credential.as_ref().is_none_or(|name| rotation.credential == *name)
            && (!request.open_only || !rotation.stage.is_terminal())
    };
    let to_wire = |rotation: &Rotation| document::rotation::to_wire(&state, rotation);
    let page = page::paginate_newest_first(
        state.rotations(),
        request.limit,
        &request.page_token,
        is_listed,
        to_wire,
    )?;
    Ok(v1::ListRotationsResponse { rotations: page.rows, next_page_token: page.next_token })
}

pub(super) async fn get_rotation(
    call: &ApiCall,
    request: v1::GetRotationRequest,
) -> Result<v1::GetRotationResponse, CallError> {
    call.record_object("rotation", &request.id);
    let id: RotationId = document::parse("id", &request.id)?;
    let state = call.current_state().await?;
    let rotation = state
        .rotations()
        .get(&id)
        .ok_or_else(|| CallError::refused(Code::UnknownRotation, format!("there is no rotation `{id}`")))?;
    Ok(v1::GetRotationResponse { rotation: Some(document::rotation::to_wire(&state, rotation)) })
}

pub(super) async fn abort_rotation(
    call: &ApiCall,
    request: v1::AbortRotationRequest,
) -> Result<v1::AbortRotationResponse, CallError> {
    call.record_object("rotation", &request.id);
    call.propose(AbortRotation { id: document::parse("id", &request.id)?, reason: request.reason }).await?;
    Ok(v1::AbortRotationResponse {})
}

pub(super) async fn retry_rotation(
    call: &ApiCall,
    request: v1::RetryRotationRequest,
) -> Result<v1::RetryRotationResponse, CallError> {
    call.record_object("rotation", &request.id);
    call.propose(RetryRotation { id: document::parse("id", &request.id)? }).await?;
    Ok(v1::RetryRotationResponse {})
}

pub(super) async fn confirm_rotation(
    call: &ApiCall,
    request: v1::ConfirmRotationRequest,
) -> Result<v1::ConfirmRotationResponse, CallError> {
    call.record_object("rotation", &request.id);
    let v1::ConfirmRotationRequest { id, evidence, mut principal, secret } = request;
    let (id, secret): (RotationId, SecretString) = (document::parse("id", &id)?, secret.into());
    let mut sealed = None;
    if !secret.expose_secret().is_empty() {
        let state = call.current_state().await?;
        let candidate =
            state.rotations().get(&id).and_then(|rotation| Some((rotation.credential.clone(), rotation.to?)));
        let version = candidate.and_then(|candidate| state.versions().get(&candidate));
        let version = version.ok_or_else(|| {
            CallError::refused(Code::WrongStep, format!("`{id}` is not waiting for a new value"))
        })?;
        if principal.is_empty() {
            principal.clone_from(&version.principal);
        }
        check_value_is_new(call, &state, version, &principal, &secret)?;
        check_signing_format(&state, version, &secret)?;
        let associated_data = associated::version(&version.credential, version.number);
        let keys = &call.context.keys;
        let value = keys
            .seal(&state, &secret, &associated_data)
            .map_err(|error| CallError::Keys(error.to_string()))?;
        if let Some(EndedValue::Revoked(name) | EndedValue::Held(name, _) | EndedValue::Retired(name)) =
            state.find_ended_values([Some(&value)]).remove(0)
        {
            let message =
                format!("the supplied secret is the value of `{name}`, which has ended: create a new one");
            return Err(CallError::refused(Code::InvalidRequest, message));
        }
        sealed = Some(value);
    }
    call.propose(ConfirmStep { id, evidence, principal, sealed }).await?;
    Ok(v1::ConfirmRotationResponse {})
}

/// If the credential signs a consumer's webhooks, refuses a secret that is not a valid signing key.
fn check_signing_format(state: &State, candidate: &Version, secret: &SecretString) -> Result<(), CallError> {
    let signs_with_candidate =
        |consumer: &Consumer| consumer.channel.signing_credential() == Some(&candidate.credential);
    let Some(consumer) = state.consumers().values().find(|consumer| signs_with_candidate(consumer)) else {
        return Ok(());
    };
    let parsed = SigningKey::read(secret.expose_secret()).map(drop);
    parsed.map_err(|error| {
        let message =
            format!("the value would sign for the webhook of consumer `{}`, and {error}", consumer.name);
        CallError::refused(Code::InvalidRequest, message)
    })
}

/// Refuses an earlier value, in case the user supplies the previous file by mistake.
fn check_value_is_new(
    call: &ApiCall,
    state: &State,
    candidate: &Version,
    principal: &str,
    secret: &SecretString,
) -> Result<(), CallError> {
    let is_same = |version: &Version| {
        // A principal other than the default one is the id of a key, which identifies a value even after it is erased.
        if version.principal == principal && principal != candidate.principal {
            return true;
        }
        let associated_data = associated::version(&version.credential, version.number);
        let opened = version
            .sealed
            .as_ref()
            .and_then(|sealed| call.context.keys.open(state, sealed, &associated_data).ok());
        opened.is_some_and(|earlier| earlier.expose_secret() == secret.expose_secret())
    };
    let others =
        state.versions_of(&candidate.credential).filter(|version| version.number != candidate.number);
    match others.into_iter().find(|version| is_same(version)) {
        None => Ok(()),
        Some(version) => Err(CallError::refused(
            Code::InvalidRequest,
            format!("the supplied secret is the value of version {}, not a new one", version.number),
        )),
    }
}
