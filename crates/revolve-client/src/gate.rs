//! The calls of `GateService`.

use crate::{Client, Error, connection::Effect, proto as v1};

impl Client {
    /// Verifies the proof of a gate's caller, and issues a lease for its task if the request names a target.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn admit(&self, request: v1::AdmitRequest) -> Result<v1::AdmitResponse, Error> {
        let effect = if request.target.is_empty() { Effect::Idempotent } else { Effect::Once };
        self.rpc(effect, "/revolve.v1.GateService/Admit", request).await
    }

    /// Extends a lease that was issued through this gate.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn extend_gate_lease(&self, request: v1::ExtendRequest) -> Result<v1::ExtendResponse, Error> {
        self.rpc(Effect::Idempotent, "/revolve.v1.GateService/Extend", request).await
    }

    /// Revokes a lease that was issued through this gate.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn leave(&self, request: v1::LeaveRequest) -> Result<v1::LeaveResponse, Error> {
        self.rpc(Effect::Idempotent, "/revolve.v1.GateService/Leave", request).await
    }

    /// Reads the version of a credential that a rotation is replacing.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn get_previous_login(
        &self,
        request: v1::GetPreviousLoginRequest,
    ) -> Result<v1::GetPreviousLoginResponse, Error> {
        self.rpc(Effect::Read, "/revolve.v1.GateLoginService/GetPreviousLogin", request).await
    }

    /// Returns the sessions that this gate must close, and the current policies.
    ///
    /// # Errors
    /// As [`Client::admit`].
    pub async fn review(&self, request: v1::ReviewRequest) -> Result<v1::ReviewResponse, Error> {
        self.rpc(Effect::Read, "/revolve.v1.GateService/Review", request).await
    }
}
