//! The calls of `RecordService`.

use crate::{Client, Error, connection::Effect, proto as v1};

impl Client {
    /// Returns how far a chain of a gate's records is committed.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn get_chain(&self, request: v1::GetChainRequest) -> Result<v1::GetChainResponse, Error> {
        self.rpc(Effect::Read, "/revolve.v1.RecordService/GetChain", request).await
    }

    /// Commits the next segment of a gate's records.
    ///
    /// # Errors
    /// As [`Client::get_chain`].
    pub async fn commit_segment(
        &self,
        request: v1::CommitSegmentRequest,
    ) -> Result<v1::CommitSegmentResponse, Error> {
        self.rpc(Effect::Idempotent, "/revolve.v1.RecordService/CommitSegment", request).await
    }
}
