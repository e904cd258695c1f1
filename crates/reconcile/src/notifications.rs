//! Sends notifications from the leader. The state holds both the findings and what was sent. A delivery is committed
//! after sending, so a leader change may duplicate a message but never loses one.

pub(crate) mod delivery;
mod message;
mod round;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    State,
    command::{Command, RecordNotificationDelivery},
    name::{NodeId, NotificationName},
    resource::notification::{FindingChanges, Notification},
    time::{Span, Time},
};
use node::{consensus::ClusterView, cooperative::run_blocking};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{ReconcileContext, SYSTEM_ACTOR};

/// How long changes are batched into one message.
const BATCH_DELAY: Duration = Duration::from_secs(3);
/// Some findings arise without a change of the state, for example when an event becomes overdue.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a message in flight gets to finish when the node stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);
/// Pause before a delivery record is proposed again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const COMMIT_ATTEMPTS: usize = 100;

struct NotificationDispatcher {
    context: ReconcileContext,
    /// Notifications with a message in flight. They do not block each other.
    in_flight: Mutex<BTreeSet<NotificationName>>,
    sends: TaskTracker,
    shutdown: CancellationToken,
}

pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let mut changes = context.consensus.watch();
    let (in_flight, sends) = (Mutex::default(), TaskTracker::new());
    let dispatcher =
        Arc::new(NotificationDispatcher { context, in_flight, sends, shutdown: shutdown.clone() });
    let mut unreachable_since = BTreeMap::new();
    loop {
        let is_leader = changes.borrow_and_update().is_leader;
        let mut max_wait = POLL_INTERVAL;
        if is_leader {
            max_wait = dispatcher.send_due(&mut unreachable_since).await;
        } else {
            unreachable_since.clear();
        }
        if !dispatcher.context.wait_for_change(&mut changes, max_wait, &shutdown).await {
            break;
        }
        if shutdown.run_until_cancelled(dispatcher.context.runtime.sleep(BATCH_DELAY)).await.is_none() {
            break;
        }
    }
    dispatcher.sends.close();
    dispatcher.sends.wait().await;
}

impl NotificationDispatcher {
    /// Starts sending the messages that are due, and returns how long to wait before checking again.
    async fn send_due(self: &Arc<Self>, unreachable_since: &mut BTreeMap<NodeId, Time>) -> Duration {
        let ReconcileContext { consensus, runtime, .. } = &self.context;
        let (now, view) = (consensus.now(), consensus.view());
        track_unreachable(unreachable_since, &view, now);
        if consensus.local().finding_channels().next().is_none() {
            return POLL_INTERVAL;
        }
        // Read before the state, so that the state includes every finished delivery.
        let in_flight = self.lock_in_flight().clone();
        // Unlike the local state, a linearizable read is sure to include the previous leader's deliveries.
        let state = match consensus.read().await {
            Ok(state) if !state.is_observing() => state,
            Ok(_) | Err(_) => return POLL_INTERVAL,
        };
        let mut max_wait = POLL_INTERVAL;
        for notification in
            state.finding_channels().filter(|notification| !in_flight.contains(&notification.name))
        {
            if let Some(failure) = &notification.failure
                && !notification.is_ready(now)
            {
                max_wait = max_wait.min(runtime.time_until(failure.not_before));
                continue;
            }
            let (notification, changes) = run_blocking(|| {
                let notification = state.notification_with_sent(notification);
                let changes = state.next_delivery(&notification, view.real_time(now), unreachable_since);
                (notification, changes)
            });
            if !changes.is_empty() {
                self.start_delivery(&state, notification, changes);
            }
        }
        max_wait
    }

    fn start_delivery(
        self: &Arc<Self>,
        state: &Arc<State>,
        notification: Notification,
        changes: FindingChanges,
    ) {
        self.lock_in_flight().insert(notification.name.clone());
        let (dispatcher, state) = (Arc::clone(self), Arc::clone(state));
        self.context.runtime.spawn(Box::pin(self.sends.track_future(async move {
            let record = dispatcher.context.executor.notify(
                &state,
                &notification,
                changes,
                dispatcher.context.consensus.now(),
            );
            let record = tokio::select! {
                record = record => Some(record),
                () = dispatcher.shutdown_deadline() => None,
            };
            for record in record.into_iter().flat_map(split_record) {
                dispatcher.commit_delivery(record).await;
            }
            dispatcher.lock_in_flight().remove(&notification.name);
        })));
    }

    async fn shutdown_deadline(&self) {
        self.shutdown.cancelled().await;
        self.context.runtime.sleep(SHUTDOWN_GRACE).await;
    }

    async fn commit_delivery(&self, record: RecordNotificationDelivery) {
        if let Some((reason, _)) = &record.failure {
            tracing::warn!(notification = %record.name, why = reason, "failed to send a notification");
        }
        let command = Command::from(record);
        for _ in 0..COMMIT_ATTEMPTS {
            match self.context.consensus.propose(SYSTEM_ACTOR.into(), command.clone()).await {
                Ok(Ok(_)) => return,
                Ok(Err(refusal)) => return tracing::info!(%refusal, "recording the delivery was refused"),
                Err(error) => tracing::debug!(%error, "failed to record the delivery; retrying"),
            }
            self.context.runtime.sleep(RETRY_PAUSE).await;
        }
    }

    fn lock_in_flight(&self) -> MutexGuard<'_, BTreeSet<NotificationName>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Splits a partly failed delivery into two records, so that the audit log names the findings that were delivered.
fn split_record(mut record: RecordNotificationDelivery) -> Vec<RecordNotificationDelivery> {
    if record.sent.is_empty() || record.failure.is_none() {
        return vec![record];
    }
    let failed = RecordNotificationDelivery {
        failure: record.failure.take(),
        ..RecordNotificationDelivery::empty(record.name.clone(), record.since)
    };
    vec![record, failed]
}

/// Tracks since when each node has been unreachable. A new leader starts from the node's last response that it knows
/// of.
fn track_unreachable(unreachable_since: &mut BTreeMap<NodeId, Time>, view: &ClusterView, now: Time) {
    let unreachable =
        view.members.iter().filter(|member| member.id != view.node && !view.reachable.contains(&member.id));
    let unreachable: BTreeMap<NodeId, Time> = unreachable
        .map(|member| {
            let silence = member.silent_for.map_or(0, |span| u64::try_from(span.as_millis()).unwrap_or(0));
            let since = Time(now.0.saturating_sub(Span(silence).0));
            (member.id, unreachable_since.get(&member.id).copied().unwrap_or(since))
        })
        .collect();
    *unreachable_since = unreachable;
}

#[cfg(test)]
mod tests;
