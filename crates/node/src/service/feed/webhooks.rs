//! Delivers webhooks and pushed Shared Signals streams. The leader posts each consumer's pending events one at a time.
//! They are derived from the state, so a new leader continues with the same ids.

mod message;
mod retry;
mod sender;
mod threads;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use cluster::Progress;
use model::{
    State,
    name::ConsumerName,
    resource::{
        consumer::{Channel, Consumer, Subscription},
        signals::{Delivery, StreamStatus},
    },
};
use provider_sdk::{Fault, http::Http};
use sender::Sender;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use workers::channel::webhook;

use super::signing_key;
use crate::service::context::ServiceContext;

/// The minimum time between two scans for consumers to post to.
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// First attempts and retries have separate concurrency limits, so that many dead endpoints do not delay the others.
const SENT_AT_ONCE: usize = 1_024;
const REPEATED_AT_ONCE: usize = 256;

/// Delivers messages whenever this node is the leader, until shutdown.
pub async fn run(context: &Arc<ServiceContext>) {
    let client = Arc::new(Client {
        http: Http::guarded(context.limits.reach.clone(), webhook::ANSWERED_WITHIN),
        sent: Semaphore::new(SENT_AT_ONCE),
        repeated: Semaphore::new(REPEATED_AT_ONCE),
    });
    let mut senders = BTreeMap::new();
    let mut progress = context.consensus.watch();
    loop {
        let is_leader = progress.borrow_and_update().is_leader;
        // Read the senders' progress before the state. The state then includes that progress, unless it was rewound.
        senders
            .values_mut()
            .for_each(|running: &mut SenderHandle| running.received = running.passed.load(Ordering::SeqCst));
        let state = context.consensus.local();
        // A restored cluster that is not yet confirmed may be a copy of a running one, so it sends nothing.
        if is_leader && !state.is_observing() {
            if let Err(error) = signing_key::renew(&context.consensus, &context.keys, &state).await {
                tracing::debug!(%error, "failed to create or rotate the signing key");
            }
            keep_senders(context, &client, &context.consensus.local(), &mut senders);
        } else {
            senders.clear();
        }
        let change = Progress::next(&mut progress, LOOK_PAUSE);
        if !matches!(context.shutdown.run_until_cancelled(change).await, Some(Ok(()))) {
            return;
        }
    }
}

/// Runs one sender per consumer, and restarts senders that are out of date.
fn keep_senders(
    context: &Arc<ServiceContext>,
    client: &Arc<Client>,
    state: &State,
    senders: &mut BTreeMap<ConsumerName, SenderHandle>,
) {
    senders.retain(|name, _| state.consumers().get(name).is_some_and(is_posted));
    for (name, row) in state.consumers().iter().filter(|(_, row)| is_posted(row)) {
        let can_sign = message::can_sign(state, &row.channel);
        if let Some(running) = senders.get_mut(name)
            && running.may_go_on(row, can_sign)
            && !running.is_woken(row)
        {
            running.verify(&row.channel);
            continue;
        }
        let passed = Arc::new(AtomicU64::new(row.received.cursor()));
        let sender = Arc::new(Sender {
            context: Arc::clone(context),
            client: Arc::clone(client),
            consumer: name.clone(),
            origin: message::origin(state, name),
            passed: Arc::clone(&passed),
            stuck_at: AtomicU64::default(),
        });
        let mut running = SenderHandle {
            channel: row.channel.clone(),
            subscription: row.subscription.clone(),
            received: row.received.cursor(),
            passed,
            can_sign,
            _task: threads::spawn(Arc::clone(&sender).run()),
            verifying: None,
            sender,
        };
        running.verify(&row.channel);
        senders.insert(name.clone(), running);
    }
}

fn is_posted(row: &Consumer) -> bool {
    match &row.channel {
        Channel::Feed => false,
        Channel::Webhook(_) => !row.is_gone,
        Channel::Signals(stream) => {
            stream.status == StreamStatus::Enabled
                && matches!(stream.settings.delivery, Delivery::Push { .. })
        }
    }
}

/// Compares only the delivery settings.
fn is_same_way(one: &Channel, other: &Channel) -> bool {
    match (one.stream(), other.stream()) {
        (Some(one), Some(other)) => one.id == other.id && one.settings == other.settings,
        _ => one == other,
    }
}

struct SenderHandle {
    channel: Channel,
    subscription: Subscription,
    received: u64,
    passed: Arc<AtomicU64>,
    can_sign: bool,
    sender: Arc<Sender>,
    _task: AbortOnDropHandle<()>,
    verifying: Option<AbortOnDropHandle<()>>,
}

impl SenderHandle {
    /// A sender must be restarted if its settings or keys have changed, or if events must be sent again.
    fn may_go_on(&self, row: &Consumer, can_sign: bool) -> bool {
        is_same_way(&self.channel, &row.channel)
            && self.subscription == row.subscription
            && self.received <= row.received.cursor()
            && self.can_sign == can_sign
    }

    /// Whether a user requested a retry during backoff, which clears the failure from the state.
    fn is_woken(&self, row: &Consumer) -> bool {
        let stuck_at = self.sender.stuck_at.load(Ordering::SeqCst);
        row.undelivered.is_empty() && stuck_at == row.received.cursor() + 1
    }

    /// Sends verifications separately, so that they do not wait behind queued events.
    fn verify(&mut self, channel: &Channel) {
        let has_pending = channel.stream().is_some_and(|stream| !stream.verifications.is_empty());
        if has_pending && self.verifying.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            self.verifying = Some(threads::spawn(Arc::clone(&self.sender).verify()));
        }
    }
}

struct Client {
    http: Result<Http, Fault>,
    sent: Semaphore,
    repeated: Semaphore,
}

#[cfg(test)]
mod tests;
