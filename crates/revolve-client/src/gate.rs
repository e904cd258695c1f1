//! The calls of `GateService`.

use api::MESSAGE_BYTES;

use crate::{
    Client, Error,
    connection::Effect,
    proto::{
        self as v1, gate_login_service_client::GateLoginServiceClient, gate_service_client::GateServiceClient,
    },
};

impl Client {
    /// Verifies the proof of a gate's caller, and issues a lease for its task if the request names a target.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn admit(&self, request: v1::AdmitRequest) -> Result<v1::AdmitResponse, Error> {
        let effect = if request.target.is_empty() { Effect::Idempotent } else { Effect::Once };
        self.call(effect, request, |channel, request| async move {
            GateServiceClient::new(channel).admit(request).await
        })
        .await
    }

    /// Extends a lease that was issued through this gate.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn extend_gate_lease(&self, request: v1::ExtendRequest) -> Result<v1::ExtendResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            GateServiceClient::new(channel).extend(request).await
        })
        .await
    }

    /// Revokes a lease that was issued through this gate.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn leave(&self, request: v1::LeaveRequest) -> Result<v1::LeaveResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            GateServiceClient::new(channel).leave(request).await
        })
        .await
    }

    /// Reads the version of a credential that a rotation is replacing.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn get_previous_login(
        &self,
        request: v1::GetPreviousLoginRequest,
    ) -> Result<v1::GetPreviousLoginResponse, Error> {
        self.call(Effect::Read, request, |channel, request| async move {
            GateLoginServiceClient::new(channel).get_previous_login(request).await
        })
        .await
    }

    /// Returns the sessions that this gate must close, and the current policies.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn review(&self, request: v1::ReviewRequest) -> Result<v1::ReviewResponse, Error> {
        self.call(Effect::Read, request, |channel, request| async move {
            GateServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES).review(request).await
        })
        .await
    }
}
