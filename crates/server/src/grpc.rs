//! Serves gRPC and HTTP on the client port.

use std::{future::ready, sync::Arc, time::Duration};

use axum::{
    extract::Request,
    middleware::{Next, from_fn, from_fn_with_state},
};
use cluster::Cluster;
use futures::{FutureExt as _, TryStreamExt as _};
use node::{
    config::AdmissionPolicy,
    service::{admin, context::ServiceContext, feed, join, worker},
    trace,
    transport::{
        authentication::authenticate,
        connections::{ConnectionTracker, max_connections},
    },
};
use tokio::net::TcpListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::{
    service::Routes,
    transport::{
        Error,
        server::{Router, TcpIncoming},
    },
};
use tonic_health::pb::health_server::{Health, HealthServer};
use workers::remote::WorkerRegistry;

/// The interval and the timeout of HTTP/2 keep-alive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
const MAX_STREAMS_PER_CONNECTION: u32 = 1_024;
const MAX_CALLS_PER_CONNECTION: usize = 256;
/// The HTTP/2 flow control window: how much one connection may send before this node reads it.
const FLOW_CONTROL_WINDOW_BYTES: u32 = 256 << 10;
/// How many calls a client may cancel before this node accepts them. A client cancels all its calls when the node
/// stalls, and must not lose its connection because of that.
const MAX_PENDING_RESET_STREAMS: usize = MAX_CALLS_PER_CONNECTION;

/// `calls` tracks each call until its response begins, so open streams do not count.
pub(crate) fn router(
    context: &Arc<ServiceContext>,
    cluster: Cluster,
    admit: AdmissionPolicy,
    networks: Arc<WorkerRegistry>,
    health: HealthServer<impl Health>,
    calls: TaskTracker,
) -> Router {
    let grpc = Routes::new(admin::AdminHandler::grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::checkpoint_grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::turn_grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::restart_grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::instance_grpc_server(Arc::clone(context)))
        .add_service(feed::FeedHandler::delivery_grpc_server(Arc::clone(context)))
        .add_service(node::features::gates::gate_service::GateHandler::grpc_server(Arc::clone(context)))
        .add_service(node::service::exchange::login::LoginHandler::grpc_server(Arc::clone(context)))
        .add_service(node::features::gates::gate_service::GateHandler::login_grpc_server(Arc::clone(context)))
        .add_service(join::JoinHandler::grpc_server(Arc::clone(context), admit))
        .add_service(node::features::gates::records::RecordHandler::grpc_server(Arc::clone(context)))
        .add_service(worker::WorkerHandler::grpc_server(Arc::clone(context), networks))
        .add_service(node::features::gates::approval_service::ApprovalHandler::grpc_server(Arc::clone(
            context,
        )))
        .add_service(health);
    let http = http_api::routes(cluster, context).merge(dashboard::routes(context));
    let authenticated = from_fn_with_state(Arc::clone(context), authenticate);
    let tracked = move |request: Request, next: Next| calls.track_future(trace::with_span(request, next));
    let routes = grpc
        .into_axum_router()
        .merge(http)
        .fallback(dashboard::handle_unknown_path)
        .layer(authenticated)
        .layer(from_fn(tracked));
    tonic::transport::Server::builder()
        .accept_http1(true)
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .initial_connection_window_size(Some(FLOW_CONTROL_WINDOW_BYTES))
        .initial_stream_window_size(Some(FLOW_CONTROL_WINDOW_BYTES))
        .max_concurrent_streams(Some(MAX_STREAMS_PER_CONNECTION))
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESET_STREAMS))
        .concurrency_limit_per_connection(MAX_CALLS_PER_CONNECTION)
        .add_routes(Routes::from(routes))
}

/// Serves until `shutdown`, then drains for at most `drain`, because an idle connection would keep the server running
/// forever.
pub(crate) async fn serve(
    router: Router,
    listener: TcpListener,
    context: Arc<ServiceContext>,
    drain: Duration,
    shutdown: CancellationToken,
) -> Result<(), Error> {
    let connections = ConnectionTracker::new(max_connections());
    let close_idle_until_shutdown = connections.clone().close_idle_until(shutdown.clone());
    let shutdown_signal = shutdown.clone().cancelled_owned();
    let serving = match context.tls.incoming(listener, Arc::clone(&context.refusals), shutdown.clone()) {
        Ok(incoming) => {
            let incoming = incoming.try_filter_map(move |stream| ready(Ok(connections.accept(stream))));
            router.serve_with_incoming_shutdown(incoming, shutdown_signal).boxed()
        }
        // The port uses plain text.
        Err(listener) => {
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            let incoming = incoming.try_filter_map(move |stream| ready(Ok(connections.accept(stream))));
            router.serve_with_incoming_shutdown(incoming, shutdown_signal).boxed()
        }
    };
    let drain_deadline = async {
        close_idle_until_shutdown.await;
        tokio::time::sleep(drain).await;
    };
    tokio::select! {
        result = serving => result,
        () = drain_deadline => Ok(()),
    }
}
