//! The `grpc.health.v1` service, which reports the same status as `/readyz` and `/livez`.

use std::time::Duration;

use api::v1::{admin_service_server, feed_service_server};
use cluster::{Cluster, RaftProgress};
use node::consensus::{fence::OutdatedCopyFence, readiness};
use tokio::sync::watch::{Receiver, error::RecvError};
use tokio_util::sync::CancellationToken;
use tonic_health::{ServingStatus, server::HealthReporter};

/// The service names that report readiness. The empty name stands for the whole server.
const READINESS_SERVICES: [&str; 4] =
    ["", "ready", admin_service_server::SERVICE_NAME, feed_service_server::SERVICE_NAME];
const LIVENESS_SERVICE: &str = "live";
/// How often the node is checked while its leader stays the same.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const LEADER_CHECK_PAUSE: Duration = Duration::from_millis(25);

/// Keeps the health status up to date until `shutdown`, when it reports that the node is not ready.
pub(crate) async fn report_health(
    cluster: Cluster,
    fence: OutdatedCopyFence,
    reporter: HealthReporter,
    shutdown: CancellationToken,
) {
    let mut progress = cluster.watch();
    let mut reported = None;
    loop {
        progress.borrow_and_update();
        let status = cluster.status();
        let is_ready = !fence.awaits_archive()
            && readiness::unready_reasons(&status, shutdown.is_cancelled()).is_empty();
        let is_live = status.fatal_error.is_none();
        if reported != Some((is_ready, is_live)) {
            for service in READINESS_SERVICES {
                reporter.set_service_status(service, serving_status(is_ready)).await;
            }
            reporter.set_service_status(LIVENESS_SERVICE, serving_status(is_live)).await;
            reported = Some((is_ready, is_live));
        }
        if shutdown.is_cancelled() {
            return;
        }
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            Ok(()) = wait_for_leader_change(&mut progress) => {}
        }
    }
}

async fn wait_for_leader_change(progress: &mut Receiver<RaftProgress>) -> Result<(), RecvError> {
    let leader = progress.borrow().leader;
    // The progress changes with every log entry, so most changes leave the leader as it is.
    while progress.borrow_and_update().leader == leader {
        RaftProgress::wait_for_change(progress, LEADER_CHECK_PAUSE).await?;
    }
    Ok(())
}

const fn serving_status(is_healthy: bool) -> ServingStatus {
    if is_healthy { ServingStatus::Serving } else { ServingStatus::NotServing }
}
