//! A way to implement the generated service traits that compiles faster than `#[async_trait]`.

/// Implements a method of a service trait by calling an `async fn(&Service, Request<Input>)`.
///
/// `#[async_trait]` creates the future in a function with lifetime bounds. There the compiler does not reuse its proof
/// that the replicated state is `Send`, and repeating that for every method took most of the time to compile a node.
#[doc(hidden)]
#[macro_export]
macro_rules! rpc_method {
    ($service:ident::$name:ident($input:ty) -> $output:ty = $handler:expr) => {
        fn $name<'service: 'call, 'call>(
            &'service self,
            request: tonic::Request<$input>,
        ) -> futures::future::BoxFuture<'call, Result<tonic::Response<$output>, tonic::Status>>
        where
            Self: 'call,
        {
            fn run(
                service: &$service,
                request: tonic::Request<$input>,
            ) -> futures::future::BoxFuture<'_, Result<tonic::Response<$output>, tonic::Status>> {
                Box::pin($handler(service, request))
            }
            run(self, request)
        }
    };
}
