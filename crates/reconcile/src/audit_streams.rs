//! Streams audit records from the leader. A stream's position is committed after the receiver has accepted a batch, so
//! a change of leader may repeat records but never skips one.

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures::{StreamExt as _, stream::FuturesUnordered};
use history::SegmentLog;
use model::{
    State,
    audit::AuditRecord,
    command::RecordAuditDelivery,
    name::NotificationName,
    resource::notification::{AuditDeliveryOutcome, Notification, describe_skipped_records},
    time::{Span, Time},
};
use tokio_util::sync::CancellationToken;

use crate::{ReconcileContext, SYSTEM_ACTOR};

/// How long records are collected into a batch. It limits the log entries of a stream that keeps up to one a second.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BATCH_RECORDS: usize = 500;
const MAX_RETRY_DELAY: Span = Span::seconds(30);
/// How long a stream waits for missing records before it skips them. A new leader may still be fetching them.
const MISSING_RECORDS_WAIT: Span = Span::minutes(5);

type AuditFiles = Arc<SegmentLog<AuditRecord>>;

/// Runs until `shutdown`. Streams do not block each other.
pub async fn run(context: ReconcileContext, log: AuditFiles, shutdown: CancellationToken) {
    let progress = context.consensus.watch();
    let (mut active, mut senders) = (BTreeSet::new(), FuturesUnordered::new());
    let mut leading_since = None;
    let mut poll = context.runtime.sleep(POLL_INTERVAL);
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Some(name) = senders.next() => drop(active.remove(&name)),
            () = &mut poll => {
                poll = context.runtime.sleep(POLL_INTERVAL);
                let (state, now) = (context.consensus.local(), context.consensus.now());
                leading_since = progress.borrow().is_leader.then_some(leading_since.unwrap_or(now));
                let Some(since) = leading_since else { continue };
                for stream in state.audit_streams() {
                    if is_due(&state, stream, now) && active.insert(stream.name.clone()) {
                        senders.push(send_backlog(&context, &log, stream.name.clone(), since));
                    }
                }
            }
        }
    }
}

/// Reads up to `limit` records after the sequence number `after`. The first may be later than `after + 1`, if older
/// records are no longer held.
async fn read_audit(log: &AuditFiles, after: u64, limit: usize) -> io::Result<Vec<AuditRecord>> {
    let log = Arc::clone(log);
    let read = move || {
        let Some(held) = log.held().into_iter().find(|held| *held.end() > after) else {
            return Ok(Vec::new());
        };
        let first = (after + 1).max(*held.start());
        log.read_range(first..=(first + limit as u64 - 1).min(*held.end()))
    };
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

fn is_due(state: &State, stream: &Notification, now: Time) -> bool {
    let may_retry = state.audit_stream_progress(&stream.name).failure.is_none_or(|failure| {
        let delay = Span::seconds(1 << failure.attempts.saturating_sub(1).min(10)).min(MAX_RETRY_DELAY);
        let has_new_destination = stream.since > failure.at;
        has_new_destination || failure.at.plus(delay) <= now
    });
    // An unconfirmed restore may be a drill, whose records do not belong in the SIEM.
    may_retry && !state.is_observing() && state.audit_stream_backlog(&stream.name) > 0
}

/// Sends batches until the stream has caught up or fails, and returns its name.
async fn send_backlog(
    context: &ReconcileContext,
    log: &AuditFiles,
    name: NotificationName,
    leading_since: Time,
) -> NotificationName {
    // The current state includes the previous leader's deliveries.
    while let Ok(state) = context.consensus.read().await
        && context.consensus.watch().borrow().is_leader
        && let Some(stream) = state.audit_streams().find(|stream| stream.name == name)
        && is_due(&state, stream, context.consensus.now())
    {
        let after = state.audit_stream_progress(&name).position;
        let outcome = send_batch(context, log, &state, stream, leading_since).await;
        if let AuditDeliveryOutcome::Failed { error } = &outcome {
            tracing::warn!(notification = %name, after, error, "failed to stream audit records");
        }
        let record = RecordAuditDelivery { name: name.clone(), since: stream.since, after, outcome };
        let result = context.consensus.propose(SYSTEM_ACTOR.into(), record.into()).await;
        if !matches!(result, Ok(Ok(_))) {
            tracing::info!(notification = %name, ?result, "failed to record a delivery; the batch will be sent again");
            // A cluster that cannot write would otherwise send the same batch every second.
            context.runtime.sleep(crate::runtime::to_duration(MAX_RETRY_DELAY)).await;
            break;
        }
        if state.audit_stream_backlog(&name) <= BATCH_RECORDS as u64 {
            break;
        }
    }
    name
}

async fn send_batch(
    context: &ReconcileContext,
    log: &AuditFiles,
    state: &State,
    stream: &Notification,
    leading_since: Time,
) -> AuditDeliveryOutcome {
    let failed = |error| AuditDeliveryOutcome::Failed { error };
    let progress = state.audit_stream_progress(&stream.name);
    let records = match read_audit(log, progress.position, BATCH_RECORDS).await {
        Ok(records) => records,
        Err(error) => return failed(format!("failed to read the audit log: {error}")),
    };
    let Some((first, last)) = records.first().zip(records.last()) else {
        return failed(format!("the leader holds no audit record after {}", progress.position));
    };
    let (first, last) = (first.sequence, last.sequence);
    let has_waited = progress.failure.is_some_and(|failure| {
        failure.since.max(leading_since).plus(MISSING_RECORDS_WAIT) <= context.consensus.now()
    });
    if !has_waited && let Some(missing) = describe_skipped_records(progress.position, first) {
        return failed(format!("the leader does not hold {}", missing.describe()));
    }
    match context.executor.send_audit_records(state, stream, records).await {
        Ok(()) => AuditDeliveryOutcome::Accepted { first, last },
        Err(fault) => failed(fault.message),
    }
}

#[cfg(test)]
mod tests;
