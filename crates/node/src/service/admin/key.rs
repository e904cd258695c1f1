//! Reports the status of the cluster's keys, and rotates them.

use std::collections::BTreeSet;

use api::v1;
use model::{
    State, caps,
    cluster::key::{RootKey, RootKeyId, RootKeyState},
    command::{FinishRootKey, RotateSigningKey},
    name::NodeId,
    refusal::Code,
};

use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn get_key_status(
    call: &ApiCall,
    _: v1::GetKeyStatusRequest,
) -> Result<v1::GetKeyStatusResponse, CallError> {
    let state = call.current_state().await?;
    let data_keys = state.data_keys().values().map(|key| v1::DataKey {
        id: key.id,
        state: key.state.as_str().to_owned(),
        values: state.count_sealed_under(key.id),
        root_key: key.root.map(|root| root.to_string()).unwrap_or_default(),
        created_ms: key.created.0,
        since_ms: key.since.0,
    });
    // The state of an older cluster does not record which root key is active.
    let wrapping_key_id = call.context.keys.active_root_key(&state).ok();
    let effective_state = |key: &RootKey| {
        let is_wrapping = key.state == RootKeyState::Held && wrapping_key_id == Some(key.id);
        if is_wrapping { RootKeyState::Active } else { key.state }
    };
    let members = member_ids(call);
    let root_keys = state.root_keys().values().map(|key| v1::RootKey {
        id: key.id.to_string(),
        state: effective_state(key).as_str().to_owned(),
        holders: key.holders.intersection(&members).map(|node| node.0).collect(),
        since_ms: key.since.0,
    });
    Ok(v1::GetKeyStatusResponse {
        data_keys: data_keys.collect(),
        root_keys: root_keys.collect(),
        nodes: members.iter().map(|node| node.0).collect(),
        outdated_clients: state.outdated_clients(call.now()).iter().map(ToString::to_string).collect(),
    })
}

/// The old key still unseals existing secrets. The leader reseals them, and then destroys the old key.
pub(super) async fn rotate_data_key(
    call: &ApiCall,
    request: v1::RotateDataKeyRequest,
) -> Result<v1::RotateDataKeyResponse, CallError> {
    let state = call.current_state().await?;
    let retiring = state.active_data_key().map_or(0, |key| key.id);
    let command = call.context.keys.new_data_key(&state, request.reason)?;
    let id = command.id;
    call.record_object("data-key", &id.to_string());
    call.propose(command).await?;
    Ok(v1::RotateDataKeyResponse { id, retiring })
}

/// Rewraps the data keys with the new root key, which all nodes must hold in addition to the active one.
pub(super) async fn rotate_root_key(
    call: &ApiCall,
    request: v1::RotateRootKeyRequest,
) -> Result<v1::RotateRootKeyResponse, CallError> {
    let state = call.current_state().await?;
    let nodes = member_ids(call);
    let next_key = next_root_key(&state, call.context.keys.active_root_key(&state)?, &nodes)?;
    call.record_object("root-key", &next_key.id.to_string());
    let rewrap = call.context.keys.rewrap(&state, next_key.id, nodes, request.reason)?;
    let (id, former) = (rewrap.to.to_string(), rewrap.from.to_string());
    call.propose(rewrap).await?;
    Ok(v1::RotateRootKeyResponse { id, former })
}

pub(super) async fn rotate_signing_key(
    call: &ApiCall,
    request: v1::RotateSigningKeyRequest,
) -> Result<v1::RotateSigningKeyResponse, CallError> {
    let state = call.current_state().await?;
    let (id, sealed) = call.context.keys.new_signing_key(&state).await?;
    let immediately = request.immediately || state.signing_keys().is_empty();
    call.propose(RotateSigningKey { id, sealed, immediately, reason: request.reason }).await?;
    let signs_from = if immediately { call.now() } else { call.now().plus(caps::SIGNING_KEY_ANNOUNCED_FOR) };
    Ok(v1::RotateSigningKeyResponse { id, signs_from_ms: signs_from.0 })
}

pub(super) async fn finish_root_key(
    call: &ApiCall,
    request: v1::FinishRootKeyRequest,
) -> Result<v1::FinishRootKeyResponse, CallError> {
    let state = call.current_state().await?;
    let not_rotating = || CallError::refused(Code::Conflict, "no root key is being replaced");
    let id = state.leaving_root_key().ok_or_else(not_rotating)?.id;
    call.record_object("root-key", &id.to_string());
    call.propose(FinishRootKey { id, nodes: member_ids(call), reason: request.reason }).await?;
    Ok(v1::FinishRootKeyResponse { retired: id.to_string() })
}

/// Picks the inactive root key that most nodes hold. Fails, naming the nodes, if any node lacks it.
fn next_root_key<'a>(
    state: &'a State,
    active: RootKeyId,
    nodes: &BTreeSet<NodeId>,
) -> Result<&'a RootKey, CallError> {
    if let Some(leaving) = state.leaving_root_key() {
        let message = format!("the replacement of root key {} is not finished", leaving.id);
        return Err(CallError::refused(Code::KeyRotationInFlight, message));
    }
    let standby_keys = state.root_keys().values().filter(|key| key.state == RootKeyState::Held);
    let next = standby_keys.filter(|key| key.id != active).max_by_key(|key| key.holders.len());
    let Some(next) = next else {
        return Err(CallError::refused(
            Code::KeyNotHeld,
            "no node holds a root key other than the active one",
        ));
    };
    let missing: Vec<_> = nodes.difference(&next.holders).map(ToString::to_string).collect();
    if missing.is_empty() {
        return Ok(next);
    }
    let message = format!("root key {} is not held by: {}", next.id, missing.join(", "));
    Err(CallError::refused(Code::KeyNotHeld, message))
}

fn member_ids(call: &ApiCall) -> BTreeSet<NodeId> {
    call.context.consensus.view().members.into_iter().map(|member| member.id).collect()
}
