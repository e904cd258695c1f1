//! Reports to the cluster which remote workers are connected to this node.

use std::{sync::Arc, time::Duration};

use model::{command::ReportWorkers, level::Level};
use tokio_util::sync::CancellationToken;
use workers::remote::WorkerRegistry;

use crate::ReconcileContext;

/// Limits the rate of log entries that a flapping worker can cause.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(context: ReconcileContext, networks: Arc<WorkerRegistry>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(report_workers(&context, &networks)).await.is_some() {}
}

async fn report_workers(context: &ReconcileContext, networks: &WorkerRegistry) {
    context.runtime.sleep(REPORT_INTERVAL).await;
    let (state, workers) = (context.consensus.local(), networks.workers());
    // Remote workers need feature level 3.
    if state.level() < Level::THIRD || state.workers_at(context.node) == workers {
        return;
    }
    let command = ReportWorkers { node: context.node, workers };
    match context.consensus.propose(context.actor().into(), command.into()).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => tracing::warn!(%refusal, "the cluster refused this node's workers"),
        Err(error) => tracing::debug!(%error, "failed to report the workers; retrying"),
    }
}
