//! Repeats a message until its receiver answers, or is gone.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use model::{
    State,
    command::{Answer, ChangeStream},
    feed::{
        event::{Event, EventKind},
        receipt::Receipt,
    },
    level::Level,
    resource::{
        consumer::{Channel, Consumer},
        signals::{StreamChange, StreamStatus},
    },
    time::{Span, Time},
};
use tokio::time::{sleep, timeout};
use workers::channel::{
    plain, set,
    webhook::{self, DeliveryError},
};

use super::{
    super::{
        checkpoint::checkpoint,
        signals::{self, SignalContent},
    },
    message::{self, OpenedKeys},
    sender::Sender,
};
use crate::error::CallError;

/// Consecutive failures before the reason is recorded.
pub(super) const REPORT_AFTER: usize = 3;
/// A receiver that has failed for so long is gone.
const GIVE_UP_AFTER: Span = Span::days(7);
/// Least wait between two attempts, however many revocations come.
const URGENT_PAUSE: Duration = Duration::from_secs(1);
const GONE: &str = "the receiver has answered that it is gone (HTTP 410)";

impl Sender {
    /// Returns when the message is answered.
    pub(super) async fn post(
        &self,
        news: SignalContent<'_>,
        revision: u64,
        keys: &mut OpenedKeys,
    ) -> Result<Receipt, CallError> {
        let (consensus, mut failures) = (&self.context.consensus, 0);
        let (began, mut answers) = (consensus.now(), BTreeMap::new());
        loop {
            let (state, now) = (consensus.local(), consensus.now());
            let (checkpoint, seen) = (checkpoint(&self.context, revision, now)?, state.revision());
            let error = match self.try_post(&state, &news, checkpoint, failures, keys, &mut answers).await {
                Ok(receipt) => {
                    if failures >= REPORT_AFTER {
                        tracing::info!(consumer = %self.consumer, message = news.id(), "the webhook takes messages again");
                    }
                    return Ok(receipt);
                }
                Err(error) => error,
            };
            drop(state);
            // The wait may outlast the keys.
            *keys = OpenedKeys::default();
            let chance = rand::random();
            let wait = webhook::delay(failures, error.retry_after, chance);
            let least = if error.retry_after.is_some() { wait } else { wait.min(URGENT_PAUSE) };
            failures += 1;
            if let Err(error) = self.report(&news.id(), error, failures).await {
                tracing::debug!(consumer = %self.consumer, %error, "the failure is not recorded yet");
            }
            let wait = wait.max(webhook::delay_in_outage(self.outage(began), chance));
            sleep(least).await;
            if let Ok(woken) = timeout(wait.saturating_sub(least), self.revocation_after(seen)).await {
                woken?;
            }
        }
    }

    async fn try_post(
        &self,
        state: &State,
        news: &SignalContent<'_>,
        checkpoint: String,
        failures: usize,
        keys: &mut OpenedKeys,
        answers: &mut BTreeMap<String, set::Answer>,
    ) -> Result<Receipt, DeliveryError> {
        let http = self.client.http.as_ref().map_err(|fault| DeliveryError::new(fault.message.clone()))?;
        let slots = if failures == 0 { &self.client.sent } else { &self.client.repeated };
        match state.consumers().get(&self.consumer).map(|row| (row, &row.channel)) {
            Some((row, Channel::Webhook(webhook))) => {
                let keys = keys.current(state, &self.context.keys, row).map_err(DeliveryError::new)?;
                let message = message::message(news, &self.origin, checkpoint);
                let message = message.map_err(|error| DeliveryError::new(error.to_string()))?;
                let _slot = slots.acquire().await;
                webhook::post(http, &webhook.url, &message, keys, self.context.consensus.now()).await
            }
            Some((row, Channel::Signals(stream))) => {
                let _slot = slots.acquire().await;
                let to = signals::Recipient { state, row, stream };
                signals::push(&self.context.keys, http, to, news, checkpoint, answers).await
            }
            Some((_, Channel::Feed)) | None => {
                Err(DeliveryError::new("it has no webhook any more".to_owned()))
            }
        }
    }

    /// Records and logs why delivery fails, or that the receiver is gone.
    async fn report(&self, message: &str, error: DeliveryError, failures: usize) -> Result<(), CallError> {
        let (state, consumer) = (self.context.consensus.local(), &self.consumer);
        let Some(row) = state.consumers().get(consumer) else { return Ok(()) };
        let keeps_outages = state.level() >= Level::THIRD;
        let is_dead = message::can_sign(&state, &row.channel)
            && row
                .undelivered_since
                .is_some_and(|since| since.plus(GIVE_UP_AFTER) <= self.context.consensus.now());
        if keeps_outages && (error.is_gone || is_dead) {
            let silent = || plain(&format!("it has failed for {GIVE_UP_AFTER}: {}", error.why));
            let detail = if error.is_gone { GONE.to_owned() } else { silent() };
            tracing::warn!(%consumer, message, why = detail, "nothing more is posted to a receiver");
            self.record(Receipt::Gone { detail, said_so: error.is_gone }).await?;
            self.stuck_at.store(row.received.cursor() + 1, Ordering::SeqCst);
            // This sender is ended now, or replaced if somebody has resumed delivery meanwhile.
            return std::future::pending().await;
        }
        if let Some(stream) = row.channel.stream().filter(|_| error.is_gone) {
            tracing::warn!(%consumer, "{GONE}: its stream is disabled until it enables it again");
            return self.disable(stream.id.clone()).await;
        }
        if failures < REPORT_AFTER && row.undelivered.is_empty() {
            return Ok(());
        }
        if row.undelivered != error.why || keeps_outages && row.undelivered_since.is_none() {
            tracing::warn!(%consumer, message, why = error.why, "webhook delivery fails; retrying");
            self.record(Receipt::Undelivered { detail: error.why }).await?;
        }
        self.stuck_at.store(row.received.cursor() + 1, Ordering::SeqCst);
        Ok(())
    }

    async fn record(&self, receipt: Receipt) -> Result<(), CallError> {
        let answer = Answer { consumer: self.consumer.clone(), receipt, ranges: Vec::new() };
        self.context.batches.answer(answer, String::new()).await.map(drop)
    }

    /// All that can be done below the third feature level.
    async fn disable(&self, stream: String) -> Result<(), CallError> {
        let change = StreamChange::Status { status: StreamStatus::Disabled, reason: GONE.to_owned() };
        let command = ChangeStream { consumer: self.consumer.clone(), stream, change };
        let consensus = &self.context.consensus;
        let outcome = consensus.propose(consensus.view().node.to_string(), command.into()).await?;
        outcome.map(drop).map_err(CallError::RefusedByModel)
    }

    /// How long delivery has failed, counted from the newest revocation at most, so that each begins with short waits.
    fn outage(&self, began: Time) -> Duration {
        let state = self.context.consensus.local();
        let Some(row) = state.consumers().get(&self.consumer) else { return Duration::ZERO };
        let revoked = newest_revocation(&state, row, row.received.cursor()).map(|event| event.at);
        let since = row.undelivered_since.unwrap_or(began).max(revoked.unwrap_or_default());
        Duration::from_millis(self.context.consensus.now().since(since).0)
    }

    async fn revocation_after(&self, mut revision: u64) -> Result<(), CallError> {
        let mut revisions = self.context.batches.revisions();
        loop {
            let state = self.context.consensus.local();
            let row = state.consumers().get(&self.consumer);
            if row.is_some_and(|row| newest_revocation(&state, row, revision).is_some()) {
                return Ok(());
            }
            revision = state.revision();
            drop(state);
            revisions.changed().await.map_err(|_| CallError::ShuttingDown)?;
        }
    }
}

/// The last event after `revision` that ends a version or a grant for this consumer.
fn newest_revocation<'a>(state: &'a State, row: &Consumer, revision: u64) -> Option<&'a Event> {
    let ends = |event: &Event| matches!(event.kind, EventKind::CredentialRevoked | EventKind::GrantEnded);
    let mut events = state.events().range(revision + 1..).rev().map(|(_, event)| event);
    events.find(|event| ends(event) && row.is_owed(event))
}
