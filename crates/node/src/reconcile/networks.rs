//! Reports to the cluster which remote workers are connected to this node.

use std::{sync::Arc, time::Duration};

use model::{command::ReportWorkers, level::Level};
use tokio_util::sync::CancellationToken;
use workers::remote::Networks;

use super::Context;

/// Limits the rate of log entries that a flapping worker can cause.
const INTERVAL: Duration = Duration::from_millis(500);

pub async fn run(context: Context, networks: Arc<Networks>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(report(&context, &networks)).await.is_some() {}
}

async fn report(context: &Context, networks: &Networks) {
    context.runtime.sleep(INTERVAL).await;
    let (state, workers) = (context.consensus.local(), networks.workers());
    if state.level() < Level::THIRD || state.workers_at(context.node) == workers {
        return;
    }
    let command = ReportWorkers { node: context.node, workers };
    match context.consensus.propose(context.actor(), command.into()).await {
        Ok(Ok(_)) => {}
        Ok(Err(refusal)) => tracing::warn!(%refusal, "the cluster refused this node's workers"),
        Err(error) => tracing::debug!(%error, "failed to report the workers; retrying"),
    }
}
