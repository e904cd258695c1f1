//! The call of `ApprovalService`.

use crate::{
    Client, Error,
    connection::Effect,
    proto::{self as v1, approval_service_client::ApprovalServiceClient},
};

impl Client {
    /// For gates: consumes the approval of a call if there is one, and otherwise requests an approval.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn ask_approval(
        &self,
        request: v1::AskApprovalRequest,
    ) -> Result<v1::AskApprovalResponse, Error> {
        self.call(Effect::Once, request, |channel, request| async move {
            ApprovalServiceClient::new(channel).ask(request).await
        })
        .await
    }
}
