//! The call of `ApprovalService`.

use crate::{Client, Error, connection::Effect, proto as v1};

impl Client {
    /// For gates: consumes the approval of a call if there is one, and otherwise requests an approval.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn ask_approval(
        &self,
        request: v1::AskApprovalRequest,
    ) -> Result<v1::AskApprovalResponse, Error> {
        self.rpc(Effect::Once, "/revolve.v1.ApprovalService/Ask", request).await
    }
}
