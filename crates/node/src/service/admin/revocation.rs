//! Creates, lists and lifts revocations, and waives consumers' receipts.

use api::v1;
use model::{
    State,
    command::{CreateRevocation, LiftRevocation, WaiveReceipt},
    feed::event::Revocation,
    name::RevocationId,
    outcome::CommandEffect,
    refusal::Code,
    retention::HistoryKind,
    time::Span,
};

use super::page;
use crate::{error::CallError, service::call::ApiCall};
use document::{FromRequest, FromRow};

pub(super) async fn create_revocation(
    call: &ApiCall,
    request: v1::CreateRevocationRequest,
) -> Result<v1::CreateRevocationResponse, CallError> {
    propose_revocation(call, FromRequest::from_request(request)?).await
}

pub(super) async fn revoke_credentials(
    call: &ApiCall,
    request: v1::RevokeCredentialsRequest,
) -> Result<v1::CreateRevocationResponse, CallError> {
    propose_revocation(call, FromRequest::from_request(request)?).await
}

async fn propose_revocation(
    call: &ApiCall,
    revoke: CreateRevocation,
) -> Result<v1::CreateRevocationResponse, CallError> {
    let effect = call.propose_once(revoke).await?;
    let CommandEffect::Revoked { id, revisions } = effect else {
        return Err(CallError::unexpected_effect(&effect));
    };
    Ok(v1::CreateRevocationResponse { id: id.to_string(), revisions })
}

pub(super) async fn list_revocations(
    call: &ApiCall,
    request: v1::ListRevocationsRequest,
) -> Result<v1::ListRevocationsResponse, CallError> {
    let state = call.current_state().await?;
    let to_wire = |revocation: &Revocation| document::revocation::to_wire(&state, revocation);
    let page = page::paginate_newest_first(
        state.revocations(),
        request.limit,
        &request.page_token,
        |_| true,
        to_wire,
    )?;
    let pruned = state.pruned(&HistoryKind::Revocations).map(FromRow::from_row);
    Ok(v1::ListRevocationsResponse { revocations: page.rows, next_page_token: page.next_token, pruned })
}

pub(super) async fn get_revocation(
    call: &ApiCall,
    request: v1::GetRevocationRequest,
) -> Result<v1::GetRevocationResponse, CallError> {
    call.record_object("revocation", &request.id);
    let id: RevocationId = document::parse("id", &request.id)?;
    let state = call.current_state().await?;
    let revocation = find_revocation(&state, id)?;
    Ok(v1::GetRevocationResponse {
        revocation: Some(document::revocation::to_wire(&state, revocation)),
        receipts: document::revocation::receipts(&state, revocation, call.now()),
        evidence: document::revocation::evidence(&state, revocation),
    })
}

pub(super) async fn lift_revocation(
    call: &ApiCall,
    request: v1::LiftRevocationRequest,
) -> Result<v1::LiftRevocationResponse, CallError> {
    call.record_object("revocation", &request.id);
    let id: RevocationId = document::parse("id", &request.id)?;
    match call.propose(LiftRevocation { id, reason: request.reason }).await? {
        CommandEffect::Revoked { revisions, .. } => Ok(v1::LiftRevocationResponse { revisions }),
        CommandEffect::Changed | CommandEffect::Unchanged => {
            Ok(v1::LiftRevocationResponse { revisions: Vec::new() })
        }
        other @ (CommandEffect::Started(_)
        | CommandEffect::Begun { .. }
        | CommandEffect::BegunEach { .. }
        | CommandEffect::Requested(_)
        | CommandEffect::Admitted(_)
        | CommandEffect::Reported(_)
        | CommandEffect::Acknowledged { .. }) => Err(CallError::unexpected_effect(&other)),
    }
}

pub(super) async fn waive_receipt(
    call: &ApiCall,
    request: v1::WaiveReceiptRequest,
) -> Result<v1::WaiveReceiptResponse, CallError> {
    call.record_object("consumer", &request.consumer);
    let consumer = document::parse("consumer", &request.consumer)?;
    let v1::WaiveReceiptRequest { revision, reason, lasts_ms, .. } = request;
    call.propose(WaiveReceipt { consumer, revision, reason, lasts: Span(lasts_ms) }).await?;
    Ok(v1::WaiveReceiptResponse {})
}

fn find_revocation(state: &State, id: RevocationId) -> Result<&Revocation, CallError> {
    state.revocations().get(&id).ok_or_else(|| {
        let message = match state.pruned(&HistoryKind::Revocations) {
            Some(pruned) if id.0 <= pruned.highest => {
                format!("revocation `{id}` was completed and pruned: see `revolve audit list`")
            }
            Some(_) | None => format!("there is no revocation `{id}`"),
        };
        CallError::refused(Code::UnknownRevocation, message)
    })
}
