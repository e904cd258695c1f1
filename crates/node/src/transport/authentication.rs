//! Authenticates callers before reading the request body, so that an unauthenticated client cannot make the node wait
//! for a body.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use api::v1::{
    admin_service_server, checkpoint_service_server, feed_service_server, turn_service_server,
    worker_service_server,
};
use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    middleware::Next,
    response::Response,
};
use http_body::Frame;
use tokio::time::Sleep;
use tonic::metadata::MetadataMap;

use super::connections::ConnectionInfo;
use crate::{
    auth::authenticator::{AUTHENTICATED, ClientAddress, ClientCertificate},
    service::context::ServiceContext,
};

/// How long to wait for the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// The only request whose body never ends. Heartbeats limit it instead of a timeout.
const ATTACH_WORKER_PATH: &str = "/revolve.v1.WorkerService/Attach";
/// An empty gRPC message: the compression flag and four length bytes, all zero.
const EMPTY_MESSAGE: Bytes = Bytes::from_static(&[0; 5]);

/// Middleware that authenticates the caller. If that fails, the body is replaced with an empty message, and the service
/// refuses the call.
pub async fn authenticate(
    State(context): State<Arc<ServiceContext>>,
    mut request: Request,
    next: Next,
) -> Response {
    let connection = request.extensions().get::<ConnectionInfo>().cloned();
    if let Some(ConnectionInfo { state, certificate, address }) = &connection {
        state.mark_called();
        let certificate = certificate.clone().map(ClientCertificate);
        certificate.map(|certificate| request.extensions_mut().insert(certificate));
        address.map(|address| request.extensions_mut().insert(ClientAddress(address)));
    }
    let with_deadline =
        |request: Request| request.map(|body| Body::new(BodyWithDeadline { body, deadline: None }));
    if !needs_token(request.uri().path()) {
        return next.run(with_deadline(request)).await;
    }
    let metadata = MetadataMap::from_headers(std::mem::take(request.headers_mut()));
    let caller = context.authenticator.authenticate(&metadata).await;
    *request.headers_mut() = metadata.into_headers();
    let request = if caller.is_ok() {
        if let Some(ConnectionInfo { state, .. }) = connection {
            state.mark_authenticated();
        }
        if request.uri().path() == ATTACH_WORKER_PATH { request } else { with_deadline(request) }
    } else {
        request.map(|_unread| Body::from(EMPTY_MESSAGE))
    };
    AUTHENTICATED.scope(caller, next.run(request)).await
}

fn needs_token(path: &str) -> bool {
    if path.starts_with(super::API_PREFIX) {
        return true;
    }
    let services = [
        admin_service_server::SERVICE_NAME,
        api::v1::approval_service_server::SERVICE_NAME,
        feed_service_server::SERVICE_NAME,
        api::v1::gate_service_server::SERVICE_NAME,
        checkpoint_service_server::SERVICE_NAME,
        api::v1::record_service_server::SERVICE_NAME,
        turn_service_server::SERVICE_NAME,
        api::v1::instance_service_server::SERVICE_NAME,
        api::v1::delivery_service_server::SERVICE_NAME,
        api::v1::gate_login_service_server::SERVICE_NAME,
        worker_service_server::SERVICE_NAME,
    ];
    path.strip_prefix('/')
        .and_then(|path| path.split_once('/'))
        .is_some_and(|(service, _)| services.contains(&service))
}

/// A body that fails if it does not arrive in time. The timer starts lazily, because most bodies are ready immediately.
struct BodyWithDeadline {
    body: Body,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl http_body::Body for BodyWithDeadline {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_TIMEOUT)));
        let timed_out = || format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs());
        deadline.as_mut().poll(context).map(|()| Some(Err(timed_out().into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_calls_need_a_token_and_public_paths_do_not() {
        for path in [
            "/revolve.v1.AdminService/Apply",
            "/revolve.v1.FeedService/Watch",
            ATTACH_WORKER_PATH,
            "/v1/status",
        ] {
            assert!(needs_token(path), "{path}");
        }
        for path in ["/revolve.v1.JoinService/Join", "/livez", "/openapi.json", ""] {
            assert!(!needs_token(path), "{path}");
        }
    }
}
