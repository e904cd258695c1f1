//! The gRPC service through which gates request approvals and consume them.

use std::sync::Arc;

use api::v1::{
    self, ApprovalAnswer,
    approval_service_server::{ApprovalService, ApprovalServiceServer},
};
use model::{
    command::{RequestApproval, UseApproval},
    features::gates::approval::{Approval, ApprovalStage, GatedCall},
    refusal::Code,
};
use tonic::{Request, Response, Status};

use super::gate_service::caller_gate;
use crate::{
    auth::permission::Action,
    error::CallError,
    service::{call::ApiCall, context::ServiceContext},
};

/// Enough attempts to lose an approval to another call, request a new one, and read that request back.
const MAX_ATTEMPTS: usize = 4;

pub struct ApprovalHandler {
    context: Arc<ServiceContext>,
}

impl ApprovalHandler {
    pub const fn new(context: Arc<ServiceContext>) -> Self {
        Self { context }
    }

    pub fn grpc_server(context: Arc<ServiceContext>) -> ApprovalServiceServer<Self> {
        ApprovalServiceServer::new(Self::new(context)).max_decoding_message_size(api::REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl ApprovalService for ApprovalHandler {
    async fn ask(
        &self,
        request: Request<v1::AskApprovalRequest>,
    ) -> Result<Response<v1::AskApprovalResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(request_approval(&call, request.into_inner()).await)
    }
}

/// Repeating a call that is waiting for approval commits nothing.
async fn request_approval(
    call: &ApiCall,
    request: v1::AskApprovalRequest,
) -> Result<v1::AskApprovalResponse, CallError> {
    let v1::AskApprovalRequest { identity, task, listener, target, what, call: text } = request;
    let identity = document::parse("identity", &identity)?;
    let gated = GatedCall { identity, task, listener, target, operation: what, text };
    call.record_object("identity", gated.identity.as_str());
    for _ in 0..MAX_ATTEMPTS {
        let state = call.current_state().await?;
        let command = RequestApproval { gate: caller_gate(call, &state)?, call: gated.clone() };
        let now = call.now().max(state.now());
        command.check(&state, now).map_err(CallError::Refused)?;
        let Some(approval) = state.open_approval_for(&gated, now) else {
            call.propose(command).await?;
            continue;
        };
        match approval.stage {
            ApprovalStage::Waiting => return Ok(approval_response(approval, ApprovalAnswer::Waiting)),
            ApprovalStage::Denied | ApprovalStage::Closed => {
                return Ok(approval_response(approval, ApprovalAnswer::Denied));
            }
            ApprovalStage::Approved => match call.propose(UseApproval { id: approval.id }).await {
                Ok(_) => return Ok(approval_response(approval, ApprovalAnswer::Granted)),
                // Another call consumed the approval first, or it has just expired.
                Err(CallError::RefusedByModel(_)) => {}
                Err(error) => return Err(error),
            },
        }
    }
    Err(CallError::refused(Code::Conflict, "the approval of this call keeps changing"))
}

fn approval_response(approval: &Approval, answer: ApprovalAnswer) -> v1::AskApprovalResponse {
    v1::AskApprovalResponse {
        id: approval.id.to_string(),
        answer: answer.into(),
        decided_by: approval.decided_by.clone(),
        reason: approval.reason.clone(),
    }
}
