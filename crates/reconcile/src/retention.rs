//! Prunes old versions, revocations and tokens. The model decides which ones; the leader only proposes the command.

use std::time::Duration;

use model::{
    command::PruneHistory,
    time::{Span, Time},
};
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, data_keys::propose};

/// Finding the rows scans their tables, so it is done seldom.
const SCAN_INTERVAL: Span = Span::days(1);
/// Also the pause between the commands that clear a backlog.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until `shutdown`. A node scans when it first leads, and then once a day while it leads.
pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let changes = context.consensus.watch();
    let mut next_scan = Time(0);
    while shutdown.run_until_cancelled(context.runtime.sleep(POLL_INTERVAL)).await.is_some() {
        let (is_leader, now) = (changes.borrow().is_leader, context.runtime.now());
        if !is_leader || now < next_scan {
            continue;
        }
        if context.consensus.local().has_prunable_history(now) {
            propose(&context, PruneHistory {}.into()).await;
        } else {
            next_scan = now.plus(SCAN_INTERVAL);
        }
    }
}
