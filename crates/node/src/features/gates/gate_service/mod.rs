//! The gRPC service for gates: which callers to admit, with which login, and which sessions to close.

mod admit;
mod lease;
mod login;
mod reports;
mod review;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use api::v1::{
    self,
    gate_service_server::{GateService, GateServiceServer},
};
use model::{State, name::ConsumerName, refusal::Code};
use tonic::{Request, Response, Status};

use crate::{
    auth::permission::Action,
    error::CallError,
    service::{
        call::ApiCall,
        context::{ReadOnlyRequest, ServiceContext},
    },
};

pub struct GateHandler {
    context: Arc<ServiceContext>,
}

impl GateHandler {
    pub fn grpc_server(context: Arc<ServiceContext>) -> GateServiceServer<Self> {
        GateServiceServer::new(Self { context })
            .max_decoding_message_size(api::REQUEST_BYTES)
            .max_encoding_message_size(api::MESSAGE_BYTES)
    }
}

#[tonic::async_trait]
impl GateService for GateHandler {
    async fn admit(&self, request: Request<v1::AdmitRequest>) -> Result<Response<v1::AdmitResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(admit::admit_caller(&call, request.into_inner()).await)
    }

    async fn extend(
        &self,
        request: Request<v1::ExtendRequest>,
    ) -> Result<Response<v1::ExtendResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(lease::extend_gate_lease(&call, request.into_inner()).await)
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(lease::end_gate_lease(&call, request.into_inner()).await)
    }

    async fn review(
        &self,
        mut request: Request<v1::ReviewRequest>,
    ) -> Result<Response<v1::ReviewResponse>, Status> {
        // Count a review as a read, so that it does not queue behind lease requests to a slow target.
        request.extensions_mut().insert(ReadOnlyRequest);
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(review::review_sessions(&call, request.into_inner()).await)
    }
}

/// Returns the caller's consumer, or an error if that consumer is not declared as a gate.
pub(crate) fn caller_gate(call: &ApiCall, state: &State) -> Result<ConsumerName, CallError> {
    let refused = |message| CallError::refused(Code::PermissionDenied, message);
    let name = call
        .caller
        .consumer
        .as_ref()
        .ok_or_else(|| refused("the token does not belong to a consumer".to_owned()))?;
    state.check_gate(name).map_err(|refusal| refused(refusal.message))?;
    Ok(name.clone())
}
