//! Applies the retention rules to the audit log and the ledger.

use std::{sync::Arc, time::Duration};

use archive::RetentionPolicy;
use history::{ChainEntry, History, SegmentLog};
use model::{
    command::RecordArchiveProgress,
    history::ArchiveStep,
    level::Level,
    time::{Span, Time},
};
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, data_keys::propose};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure doubles up to this limit.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// A failure that goes on is recorded again after this long if its message has changed.
const REPORT_INTERVAL: Span = Span::hours(1);

/// Runs until `shutdown`.
pub async fn run(
    context: ReconcileContext,
    history: History,
    retention: RetentionPolicy,
    shutdown: CancellationToken,
) {
    let work = async {
        tokio::join!(
            archive_segments(&context, &retention, &history.audit),
            archive_segments(&context, &retention, &history.ledger),
            delete_segments(&context, &retention, &history.audit),
            delete_segments(&context, &retention, &history.ledger),
        )
    };
    shutdown.run_until_cancelled(work).await;
}

async fn archive_segments<E: ChainEntry>(
    context: &ReconcileContext,
    retention: &RetentionPolicy,
    log: &Arc<SegmentLog<E>>,
) {
    let changes = context.consensus.watch();
    let (mut delay, mut next_report) = (POLL_INTERVAL, Time(0));
    loop {
        context.runtime.sleep(delay).await;
        let (state, now) = (context.consensus.local(), context.runtime.now());
        // A restore that is only a drill must not write to the archive.
        let may_act = changes.borrow().is_leader && state.level() >= Level::FOURTH && !state.is_observing();
        let step = if may_act { retention.advance(log, &state, now).await } else { None };
        let Some(step) = step else {
            delay = POLL_INTERVAL;
            continue;
        };
        let mut is_failure = false;
        if let ArchiveStep::Failed(reason) = &step {
            (is_failure, delay) = (true, longer_delay(delay));
            let recorded = state.archive_progress(E::KIND).problem;
            if recorded.is_some_and(|(_, recorded)| recorded == *reason || now < next_report) {
                continue;
            }
            next_report = now.plus(REPORT_INTERVAL);
        }
        let proposed = propose(context, RecordArchiveProgress { chain: E::KIND, step }.into()).await;
        if !is_failure {
            delay = proposed.unwrap_or(POLL_INTERVAL);
        }
    }
}

async fn delete_segments<E: ChainEntry>(
    context: &ReconcileContext,
    retention: &RetentionPolicy,
    log: &Arc<SegmentLog<E>>,
) {
    let mut delay = POLL_INTERVAL;
    loop {
        context.runtime.sleep(delay).await;
        delay = match retention.delete_expired(log, &context.consensus.local(), context.runtime.now()).await {
            Ok(()) => POLL_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "keeping old segments of the {}", E::KIND);
                longer_delay(delay)
            }
        };
    }
}

fn longer_delay(delay: Duration) -> Duration {
    (delay * 2).clamp(POLL_INTERVAL, MAX_RETRY_DELAY)
}
