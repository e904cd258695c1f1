//! One method per RPC of `AdminService`, generated from `admin.proto`. The paginated lists are in `list`.

use tonic::Streaming;

use crate::{Client, Error, connection::Effect, proto as v1};

macro_rules! calls {
    ($($(#[$doc:meta])* $effect:ident $name:ident = $rpc:ident: $request:ident -> $response:ty;)*) => {
        impl Client {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
            pub async fn $name(&self, request: v1::$request) -> Result<$response, Error> {
                self.rpc(Effect::$effect, concat!("/revolve.v1.AdminService/", stringify!($rpc)), request).await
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
        self.rpc(Effect::Idempotent, "/revolve.v1.JoinService/Recover", request).await
    }

    /// Joins a new node to the cluster. Repeating the call for the same storage returns the same node id.
    ///
    /// # Errors
    /// [`Error`] tells whether the call was refused, was never sent, or may have taken effect.
    pub async fn join(&self, request: v1::JoinRequest) -> Result<v1::JoinResponse, Error> {
        self.rpc(Effect::Idempotent, "/revolve.v1.JoinService/Join", request).await
    }
}
