//! The calls of `WorkerService`.

use api::MESSAGE_BYTES;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::{
    Client, Error,
    connection::Effect,
    proto::{self as v1, worker_service_client::WorkerServiceClient},
};

/// The capacity of a worker's queue of outgoing messages.
const SEND_QUEUE_CAPACITY: usize = 16;

impl Client {
    /// Issues a token with which one remote worker can enroll, or many if it is reusable.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn invite_worker(
        &self,
        request: v1::InviteWorkerRequest,
    ) -> Result<v1::InviteWorkerResponse, Error> {
        self.rpc(Effect::Once, "/revolve.v1.WorkerService/Invite", request).await
    }

    /// Exchanges this client's invitation for a token of its own.
    ///
    /// # Errors
    /// As [`Client::invite_worker`].
    pub async fn enroll_worker(
        &self,
        request: v1::EnrollWorkerRequest,
    ) -> Result<v1::EnrollWorkerResponse, Error> {
        self.rpc(Effect::Once, "/revolve.v1.WorkerService/Enroll", request).await
    }

    /// Lists the remote workers.
    ///
    /// # Errors
    /// As [`Client::invite_worker`].
    pub async fn workers(&self) -> Result<Vec<v1::Worker>, Error> {
        let response: v1::ListWorkersResponse =
            self.rpc(Effect::Read, "/revolve.v1.WorkerService/List", v1::ListWorkersRequest {}).await?;
        Ok(response.workers)
    }

    /// Opens the stream between a remote worker and one node.
    ///
    /// # Errors
    /// As [`Client::invite_worker`].
    pub async fn attach_worker(
        &self,
    ) -> Result<(mpsc::Sender<v1::WorkerMessage>, Streaming<v1::NodeMessage>), Error> {
        self.call(Effect::Read, (), |channel, request| async move {
            let (sender, receiver) = mpsc::channel(SEND_QUEUE_CAPACITY);
            let request = request.map(|()| ReceiverStream::new(receiver));
            let mut service = WorkerServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES);
            Ok(service.attach(request).await?.map(|messages| (sender, messages)))
        })
        .await
    }
}
