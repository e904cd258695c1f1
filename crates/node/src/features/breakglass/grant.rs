//! Calls to request, decide, reveal, end and review break-glass grants.

use api::v1;
use model::{
    State,
    command::{ApproveGrant, DenyGrant, EndGrant, RequestGrant, RevealGrant, ReviewGrant},
    name::GrantId,
    outcome::CommandEffect,
    process::grant::Grant,
    refusal::Code,
    sealed::associated,
};
use secrecy::ExposeSecret as _;

use crate::{
    error::CallError,
    service::{
        admin::{page, secret::connection_params},
        call::ApiCall,
        expiry_warning::grant_warnings,
    },
};
use document::{FromRequest, FromRow};

pub(crate) async fn request_grant(
    call: &ApiCall,
    request: v1::RequestGrantRequest,
) -> Result<v1::RequestGrantResponse, CallError> {
    call.record_object("target", &request.target);
    let effect = call.propose_once(RequestGrant::from_request(request)?).await?;
    let CommandEffect::Requested(id) = effect else { return Err(CallError::unexpected_effect(&effect)) };
    Ok(v1::RequestGrantResponse { id: id.to_string() })
}

pub(crate) async fn approve_grant(
    call: &ApiCall,
    request: v1::ApproveGrantRequest,
) -> Result<v1::ApproveGrantResponse, CallError> {
    call.propose(ApproveGrant { id: parse_grant_id(call, &request.id)? }).await?;
    Ok(v1::ApproveGrantResponse {})
}

pub(crate) async fn deny_grant(
    call: &ApiCall,
    request: v1::DenyGrantRequest,
) -> Result<v1::DenyGrantResponse, CallError> {
    call.propose(DenyGrant { id: parse_grant_id(call, &request.id)?, reason: request.reason }).await?;
    Ok(v1::DenyGrantResponse {})
}

pub(crate) async fn end_grant(
    call: &ApiCall,
    request: v1::EndGrantRequest,
) -> Result<v1::EndGrantResponse, CallError> {
    call.propose(EndGrant { id: parse_grant_id(call, &request.id)?, reason: request.reason }).await?;
    Ok(v1::EndGrantResponse {})
}

pub(crate) async fn review_grant(
    call: &ApiCall,
    request: v1::ReviewGrantRequest,
) -> Result<v1::ReviewGrantResponse, CallError> {
    call.propose(ReviewGrant { id: parse_grant_id(call, &request.id)?, note: request.note }).await?;
    Ok(v1::ReviewGrantResponse {})
}

/// Returns the secret once. It is unsealed before the command is proposed, so that a failure to unseal does not use up
/// the single reveal.
pub(crate) async fn reveal_grant(
    call: &ApiCall,
    request: v1::RevealGrantRequest,
) -> Result<v1::RevealGrantResponse, CallError> {
    let id = parse_grant_id(call, &request.id)?;
    let state = call.current_state().await?;
    let grant = find_grant(&state, id)?;
    let opened = match &grant.sealed {
        Some(sealed) if state.is_same_person(&grant.requester, &call.caller.principal) => {
            let opened = call.context.keys.open(&state, sealed, &associated::grant(id));
            Some(opened?)
        }
        // Propose the command anyway, so that the model refuses it with the right reason.
        Some(_) | None => None,
    };
    call.propose(RevealGrant { id }).await?;
    let password =
        opened.ok_or_else(|| CallError::Internal(format!("grant `{id}` has no secret to show")))?;
    Ok(v1::RevealGrantResponse {
        username: grant.principal.clone().unwrap_or_default(),
        password: password.expose_secret().to_owned(),
        expires_ms: grant.expires.map_or(0, |at| at.0),
        connection: connection_params(&state, &grant.target),
    })
}

pub(crate) async fn get_grant(
    call: &ApiCall,
    request: v1::GetGrantRequest,
) -> Result<v1::GetGrantResponse, CallError> {
    let id = parse_grant_id(call, &request.id)?;
    let state = call.current_state().await?;
    Ok(v1::GetGrantResponse { grant: Some(to_wire(&state, find_grant(&state, id)?)) })
}

pub(crate) async fn list_grants(
    call: &ApiCall,
    request: v1::ListGrantsRequest,
) -> Result<v1::ListGrantsResponse, CallError> {
    let state = call.current_state().await?;
    // Leases are stored in the same table.
    let is_listed =
        |grant: &Grant| grant.lease.is_none() && (!request.open_only || !grant.stage.is_terminal());
    let page = page::paginate_newest_first(
        state.grants(),
        request.limit,
        &request.page_token,
        is_listed,
        |grant| to_wire(&state, grant),
    )?;
    Ok(v1::ListGrantsResponse { grants: page.rows, next_page_token: page.next_token })
}

pub(crate) fn parse_grant_id(call: &ApiCall, text: &str) -> Result<GrantId, CallError> {
    call.record_object("grant", text);
    Ok(document::parse("id", text)?)
}

fn to_wire(state: &State, grant: &Grant) -> v1::Grant {
    v1::Grant { warnings: grant_warnings(state, grant), ..v1::Grant::from_row(grant) }
}

fn find_grant(state: &State, id: GrantId) -> Result<&Grant, CallError> {
    let unknown = || CallError::refused(Code::UnknownGrant, format!("there is no grant `{id}`"));
    state.grants().get(&id).ok_or_else(unknown)
}
