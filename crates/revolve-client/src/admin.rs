//! One method per RPC of `AdminService`, generated from `admin.proto`. The paginated lists are in `list`.

use tonic::Streaming;

use crate::{
    Client, Error,
    connection::{Effect, admin},
    proto::{self as v1, join_service_client::JoinServiceClient},
};

macro_rules! calls {
    ($($(#[$doc:meta])* $effect:ident $name:ident = $rpc:ident: $request:ident -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
            pub async fn $name(&self, request: v1::$request) -> Result<$response, Error> {
                self.call(Effect::$effect, request, |channel, request| async move {
                    admin(channel).$rpc(request).await
                })
                .await
            }
        )*}
    };
}

api::for_each_sdk_method!(calls);

impl Client {
    /// Issues an admin token to a holder of the root key.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn recover(&self, request: v1::RecoverRequest) -> Result<v1::RecoverResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            JoinServiceClient::new(channel).recover(request).await
        })
        .await
    }

    /// Joins a new node to the cluster. Repeating the call for the same storage returns the same node id.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        self.call(Effect::Idempotent, request, |channel, request| async move {
            JoinServiceClient::new(channel).join(request).await
        })
        .await
    }
}
