//! Gives a gate the login that a rotation is replacing, as a fallback if the new login fails for its callers.

use std::sync::Arc;

use api::v1::{
    self,
    gate_login_service_server::{GateLoginService, GateLoginServiceServer},
};
use tonic::{Request, Response, Status};

use super::{GateHandler, caller_gate};
use crate::{
    auth::permission::Action,
    error::CallError,
    service::{admin::secret, call::ApiCall, context::ServiceContext},
};

impl GateHandler {
    pub fn login_grpc_server(context: Arc<ServiceContext>) -> GateLoginServiceServer<Self> {
        GateLoginServiceServer::new(Self { context }).max_decoding_message_size(api::REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl GateLoginService for GateHandler {
    async fn get_previous_login(
        &self,
        request: Request<v1::GetPreviousLoginRequest>,
    ) -> Result<Response<v1::GetPreviousLoginResponse>, Status> {
        let call = self.context.authorize(&request, Action::RunGate).await?;
        call.respond(get_previous_login(&call, &request.into_inner().credential).await)
    }
}

async fn get_previous_login(call: &ApiCall, name: &str) -> Result<v1::GetPreviousLoginResponse, CallError> {
    call.record_object("credential", name);
    let state = call.current_state().await?;
    caller_gate(call, &state)?;
    let credential =
        secret::find_readable_credential(&state, &call.caller, &document::parse("credential", name)?)?;
    let version = match state.replaced_version_of(credential) {
        Some(version) if !state.has_key_ring(credential) => version,
        _ => return Ok(v1::GetPreviousLoginResponse::default()),
    };
    let v1::GetSecretResponse { version, username, password, .. } =
        secret::read_secret_version(call, &state, credential, version).await?;
    Ok(v1::GetPreviousLoginResponse { version, username, password })
}
