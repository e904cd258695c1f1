//! The call of `ApprovalService`.

use crate::{
    Client, Error,
    connection::Effect,
    proto::{self as v1, approval_service_client::ApprovalServiceClient},
};

impl Client {
    /// For a gate: uses up the approval of a call if there is one, and otherwise asks for one.
    ///
    /// # Errors
    /// [`Error`] says whether it was refused, never sent, or may have been carried out.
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
