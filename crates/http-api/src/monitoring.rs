//! The endpoints for orchestrators and Prometheus: `/livez`, `/readyz` and `/metrics`. Liveness never depends on other
//! nodes, because a restart does not help a node that has no leader.

use std::sync::Arc;

use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use cluster::Cluster;
use node::{
    auth::permission::Action,
    consensus::{ConsensusError, readiness},
    service::{context::ServiceContext, metrics},
};
use tonic::{Extensions, Request, metadata::MetadataMap};

use crate::problem::ProblemResponse;

pub(super) const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

#[derive(Clone)]
pub(super) struct MonitoringState {
    cluster: Cluster,
    context: Arc<ServiceContext>,
}

pub(super) fn routes(cluster: Cluster, context: Arc<ServiceContext>) -> Router {
    handlers().with_state(MonitoringState { cluster, context })
}

/// `/metrics` needs a token; the others do not.
pub(super) fn handlers() -> Router<MonitoringState> {
    Router::new().route("/livez", get(livez)).route("/readyz", get(readyz)).route("/metrics", get(metrics))
}

async fn livez(State(node): State<MonitoringState>) -> (StatusCode, String) {
    node.cluster.status().fatal_error.map_or_else(
        || (StatusCode::OK, "ok\n".to_owned()),
        |reason| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    )
}

async fn readyz(State(node): State<MonitoringState>) -> (StatusCode, String) {
    let mut reasons =
        readiness::unready_reasons(&node.cluster.status(), node.context.shutdown.is_cancelled());
    if node.context.consensus.awaits_archive() {
        reasons.push(ConsensusError::AwaitingArchive.to_string());
    }
    if reasons.is_empty() {
        return (StatusCode::OK, "ok\n".to_owned());
    }
    (StatusCode::SERVICE_UNAVAILABLE, reasons.iter().map(|reason| format!("{reason}\n")).collect())
}

async fn metrics(State(node): State<MonitoringState>, headers: HeaderMap) -> Response {
    let request = Request::from_parts(MetadataMap::from_headers(headers), Extensions::default(), ());
    match node.context.authorize(&request, Action::Read).await {
        Ok(call) => {
            let text = metrics::render_node_metrics(&call, &node.cluster.status());
            ([(header::CONTENT_TYPE, OPEN_METRICS)], text).into_response()
        }
        Err(status) => {
            let http_status =
                Some(ProblemResponse::from(&status).status()).filter(|code| *code == 401 || *code == 403);
            let http_status = http_status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
            (http_status, format!("{}\n", status.message())).into_response()
        }
    }
}
