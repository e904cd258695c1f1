//! Calls to lock and review identities, set their risk and record departed owners.

use api::v1;
use document::FieldError;
use model::{
    command::{LockIdentity, RecordDeparture, ReviewIdentity, SetRisk, UnlockIdentity},
    outcome::CommandEffect,
    refusal::Code,
    resource::activity::{ReviewAnswers, RiskLevel},
    time::Time,
};

use crate::{error::CallError, service::call::ApiCall};

pub(super) async fn lock_identity(
    call: &ApiCall,
    request: v1::LockIdentityRequest,
) -> Result<v1::LockIdentityResponse, CallError> {
    call.record_object("identity", &request.name);
    let command = LockIdentity { name: document::parse("name", &request.name)?, reason: request.reason };
    let effect = call.propose_once(command).await?;
    let CommandEffect::Revoked { id, revisions } = effect else {
        return Err(CallError::unexpected_effect(&effect));
    };
    Ok(v1::LockIdentityResponse { id: id.to_string(), revisions })
}

pub(super) async fn unlock_identity(
    call: &ApiCall,
    request: v1::UnlockIdentityRequest,
) -> Result<v1::UnlockIdentityResponse, CallError> {
    call.record_object("identity", &request.name);
    call.propose(UnlockIdentity { name: document::parse("name", &request.name)?, reason: request.reason })
        .await?;
    Ok(v1::UnlockIdentityResponse {})
}

pub(super) async fn review_identity(
    call: &ApiCall,
    request: v1::ReviewIdentityRequest,
) -> Result<v1::ReviewIdentityResponse, CallError> {
    call.record_object("identity", &request.name);
    let v1::ReviewIdentityRequest { name, may, when, ends, owner, used, next_ms } = request;
    let answers = ReviewAnswers { may, when, ends, owner, used };
    call.propose(ReviewIdentity { name: document::parse("name", &name)?, answers, next: Time(next_ms) })
        .await?;
    Ok(v1::ReviewIdentityResponse {})
}

pub(super) async fn set_risk(
    call: &ApiCall,
    request: v1::SetRiskRequest,
) -> Result<v1::SetRiskResponse, CallError> {
    call.record_object("identity", &request.name);
    let risk = RiskLevel::ALL.into_iter().find(|risk| risk.as_str() == request.risk);
    let risk = risk.ok_or_else(|| FieldError::new("risk", "use one of `low`, `elevated`, `high`"))?;
    let name = document::parse("name", &request.name)?;
    call.propose(SetRisk { name, risk, reason: request.reason }).await?;
    Ok(v1::SetRiskResponse {})
}

pub(super) async fn record_departure(
    call: &ApiCall,
    request: v1::RecordDepartureRequest,
) -> Result<v1::RecordDepartureResponse, CallError> {
    call.record_object("owner", &request.owner);
    let v1::RecordDepartureRequest { owner, returned, reason } = request;
    // The identity provider decides the person's role at their next sign-in, so any return can restore an admin.
    if returned && !call.is_admin() {
        let message = "a person who returns may sign in with any role: an admin has to record the return";
        return Err(CallError::refused(Code::PermissionDenied, message));
    }
    let before = call.current_state().await?;
    call.propose(RecordDeparture { owner: owner.clone(), has_left: !returned, reason }).await?;
    if returned {
        return Ok(v1::RecordDepartureResponse::default());
    }
    let (after, mut response) = (call.local_state(), v1::RecordDepartureResponse::default());
    for token in before.tokens_of_owner(&owner) {
        match after.tokens().get(&token.name) {
            Some(current) if current.revoked.is_some() => {
                response.revoked_tokens.push(current.name.to_string())
            }
            Some(current) if current.is_live(call.now()) => {
                response.kept_tokens.push(current.name.to_string())
            }
            Some(_) | None => {}
        }
    }
    Ok(response)
}
