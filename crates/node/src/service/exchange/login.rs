//! `LoginService`: the token exchange over gRPC, which the SDK uses.

use std::sync::Arc;

use api::v1::{
    ExchangeTokenRequest, ExchangeTokenResponse,
    login_service_server::{LoginService, LoginServiceServer},
};
use model::refusal::Code;
use secrecy::ExposeSecret as _;
use tonic::{Request, Response, Status};

use super::workload::{ExchangedToken, RequestedAccess, exchange_jwt};
use crate::{error::CallError, service::context::ServiceContext};

/// The limit is low because callers are not authenticated.
const MAX_REQUEST_BYTES: usize = 64 << 10;

pub struct LoginHandler {
    context: Arc<ServiceContext>,
}

impl LoginHandler {
    pub fn grpc_server(context: Arc<ServiceContext>) -> LoginServiceServer<Self> {
        LoginServiceServer::new(Self { context }).max_decoding_message_size(MAX_REQUEST_BYTES)
    }
}

#[tonic::async_trait]
impl LoginService for LoginHandler {
    async fn exchange_token(
        &self,
        request: Request<ExchangeTokenRequest>,
    ) -> Result<Response<ExchangeTokenResponse>, Status> {
        let (_, extensions, ExchangeTokenRequest { proof, identity, consumer, manage }) =
            request.into_parts();
        if manage && !consumer.is_empty() {
            return Err(to_status(&CallError::refused(
                Code::InvalidRequest,
                "set only one of `manage` and `consumer`",
            )));
        }
        let access = if manage { RequestedAccess::Manage } else { RequestedAccess::Consumer(&consumer) };
        let identity = Some(identity).filter(|name| !name.is_empty());
        let client_address = extensions.get();
        let exchanged =
            exchange_jwt(&self.context, proof.trim(), identity.as_slice(), access, client_address).await;
        let ExchangedToken { token, lifetime } = exchanged.map_err(|error| to_status(&error))?;
        Ok(Response::new(ExchangeTokenResponse {
            token: token.expose_secret().to_owned(),
            ttl_ms: lifetime.as_millis().try_into().unwrap_or(u64::MAX),
        }))
    }
}

fn to_status(error: &CallError) -> Status {
    // This node cannot read the issuer's keys, so the client should try another node, or try again later.
    if let CallError::Refused(refusal) = error
        && refusal.code == Code::ClusterCannot
    {
        return Status::unavailable(&refusal.message);
    }
    error.to_status("")
}
