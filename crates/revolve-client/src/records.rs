//! The calls of `RecordService`.

use crate::{
    Client, Error,
    connection::Effect,
    proto::{self as v1, record_service_client::RecordServiceClient},
};

impl Client {
    /// Returns how far a chain of a gate's records is committed.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn get_chain(&self, request: v1::GetChainRequest) -> Result<v1::GetChainResponse, Error> {
        self.call(Effect::Read, request, |channel, request| async move {
            RecordServiceClient::new(channel).get_chain(request).await
        })
        .await
    }

    /// Commits the next segment of a gate's records.
    ///
    /// # Errors
    /// As [`Client::get_chain`].
    pub async fn commit_segment(
        &self,
        request: v1::CommitSegmentRequest,
    ) -> Result<v1::CommitSegmentResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            RecordServiceClient::new(channel).commit_segment(request).await
        })
        .await
    }
}
