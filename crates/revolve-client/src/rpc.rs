//! Sends unary calls as bytes. Only encoding and decoding depend on the type of a message, so a program has one copy
//! of the gRPC client and of the failover, instead of one for each method.

use api::{BytesCodec, MESSAGE_BYTES};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::{Request, Response, Status, Streaming, client::Grpc, codec::Codec, transport::Channel};
use tonic_prost::ProstCodec;

use crate::{
    Client, Error,
    connection::{Effect, instance_metadata},
    proto::{GetSecretRequest, GetSecretResponse},
};

impl Client {
    /// Reads a secret for an instance that has no value yet, and that reports its state with [`Client::report_state`].
    ///
    /// During a halted rollout, the result may be the replaced version. The instance must then not acknowledge the
    /// rotation, and has to ask for a restart as if it had been running with that version.
    ///
    /// # Errors
    /// As [`Client::get_secret`].
    pub async fn get_secret_to_start(
        &self,
        instance: &str,
        credential: &str,
    ) -> Result<GetSecretResponse, Error> {
        let instance = instance_metadata(instance)?;
        let request = Bytes::from(GetSecretRequest { credential: credential.to_owned() }.encode_to_vec());
        let response = self.call(Effect::Read, request, move |channel, mut request: Request<Bytes>| {
            if let Some(instance) = &instance {
                request.metadata_mut().insert(api::STARTING_INSTANCE, instance.clone());
            }
            let path = PathAndQuery::from_static("/revolve.v1.AdminService/GetSecret");
            async move { ready_client(channel).await?.unary(request, path, BytesCodec).await }.boxed()
        });
        let response: Bytes = response.await?;
        GetSecretResponse::decode(response).map_err(|error| Error::Failed { message: error.to_string() })
    }

    /// Calls the method at `path`, such as `/revolve.v1.AdminService/GetSecret`.
    pub(crate) fn rpc<R: RpcResponse<Shape>, Shape>(
        &self,
        effect: Effect,
        path: &'static str,
        request: impl Message,
    ) -> BoxFuture<'_, Result<R, Error>> {
        R::request(self, effect, path, request.encode_to_vec().into())
    }

    fn unary(
        &self,
        effect: Effect,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        Box::pin(self.call(effect, request, move |channel, request| {
            async move {
                ready_client(channel).await?.unary(request, PathAndQuery::from_static(path), BytesCodec).await
            }
            .boxed()
        }))
    }
}

/// A message, or a stream of messages. `Shape` only distinguishes the two implementations.
pub(crate) trait RpcResponse<Shape>: Sized {
    fn request<'a>(
        client: &'a Client,
        effect: Effect,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'a, Result<Self, Error>>;
}

pub(crate) enum OneMessage {}
pub(crate) enum ManyMessages {}

impl<M: Message + Default + 'static> RpcResponse<OneMessage> for M {
    fn request<'a>(
        client: &'a Client,
        effect: Effect,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        let response = client.unary(effect, path, request);
        Box::pin(async {
            M::decode(response.await?).map_err(|error| Error::Failed { message: error.to_string() })
        })
    }
}

impl<M: Message + Default + 'static> RpcResponse<ManyMessages> for Streaming<M> {
    fn request<'a>(
        client: &'a Client,
        effect: Effect,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(client.call(effect, request, move |channel, request| open_stream(channel, path, request)))
    }
}

fn open_stream<M: Message + Default + 'static>(
    channel: Channel,
    path: &'static str,
    request: Request<Bytes>,
) -> BoxFuture<'static, Result<Response<Streaming<M>>, Status>> {
    Box::pin(async move {
        let codec = StreamCodec(ProstCodec::<(), M>::default());
        ready_client(channel).await?.server_streaming(request, PathAndQuery::from_static(path), codec).await
    })
}

async fn ready_client(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES);
    grpc.ready().await.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
    Ok(grpc)
}

/// Sends an encoded request, and decodes the responses with the inner codec.
struct StreamCodec<C>(C);

impl<C: Codec> Codec for StreamCodec<C> {
    type Encode = Bytes;
    type Decode = C::Decode;
    type Encoder = BytesCodec;
    type Decoder = C::Decoder;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> C::Decoder {
        self.0.decoder()
    }
}
