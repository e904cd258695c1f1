//! Streams the feed: the events after a cursor, then new events, with heartbeats in between.

use std::{sync::Arc, time::Duration};

use api::v1;
use model::{State, command::RecordDelivery, feed::unnamed_streams::StatedUse, refusal::Code};
use tokio::time::Instant;
use v1::watch_response::Message;

use super::{
    cursor::{FeedBatch, FeedCursor},
    snapshot::check_revocations_complete,
    view::FeedView,
};
use crate::{
    consensus::shared_read::LinearizedState,
    error::CallError,
    service::{
        call::ApiCall,
        stream::{StreamEnd, StreamSender},
    },
};

/// The pause after sending grows by this much for each open stream beyond [`FEW_STREAMS`]. Events that arrive during
/// the pause are sent together, so that many streams do not delay a revocation.
const PAUSE_PER_STREAM: Duration = Duration::from_millis(2);
const FEW_STREAMS: usize = 32;
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// The timeout for reading the current state before a heartbeat.
const HEARTBEAT_READ_TIMEOUT: Duration = Duration::from_secs(2);

type WatchSender = StreamSender<v1::WatchResponse>;

pub async fn stream_feed(
    call: Arc<ApiCall>,
    view: FeedView,
    after: u64,
    heartbeat: Duration,
    stated_use: StatedUse,
    sender: Arc<WatchSender>,
) -> Result<(), StreamEnd> {
    let mut watcher = FeedWatcher {
        call: &call,
        cursor: FeedCursor::new(view, after),
        stated_use,
        paused_until: Instant::now(),
        sender: &sender,
    };
    watcher.run(heartbeat).await.map(|never| match never {})
}

struct FeedWatcher<'a> {
    call: &'a ApiCall,
    cursor: FeedCursor,
    stated_use: StatedUse,
    /// No event is sent before this instant.
    paused_until: Instant,
    sender: &'a WatchSender,
}

impl FeedWatcher<'_> {
    async fn run(&mut self, heartbeat: Duration) -> Result<std::convert::Infallible, StreamEnd> {
        let context = &self.call.context;
        let mut revisions = context.feed_batches.watch_revisions();
        // The cursor may come from a node that is ahead of this one, so check it against the current state. A cursor
        // beyond that state belongs to another cluster, or shows that the disks were rolled back.
        let mut linearized = context.shared_read.read().await.map_err(CallError::from)?;
        check_cursor(self.call, self.cursor.view(), self.cursor.revision(), &linearized.state).await?;
        if self.cursor.revision() == 0 {
            check_revocations_complete(&linearized.state)?;
        }
        // The first heartbeat tells the reader that it has caught up.
        let mut heartbeat_due = Instant::now();
        loop {
            match self.cursor.next_batch(&linearized.state)? {
                FeedBatch::Snapshot(snapshot) => {
                    if !self.uses_secrets(&linearized.state) {
                        check_revocations_complete(&linearized.state)?;
                    }
                    self.send_snapshot(snapshot).await?;
                    continue;
                }
                FeedBatch::Events(events) => {
                    self.send_events(events).await?;
                    continue;
                }
                FeedBatch::Empty => {
                    if Instant::now() >= heartbeat_due {
                        self.send(Message::Heartbeat(v1::Heartbeat {
                            revision: self.cursor.revision(),
                            at_ms: linearized.as_of.0,
                        }))
                        .await?;
                        heartbeat_due = Instant::now() + heartbeat;
                    }
                }
            }
            linearized = self.wait_for_change(&mut revisions, heartbeat_due).await?;
        }
    }

    /// Whether the reader is a gate or a Kubernetes binding, or lists its credentials as an agent does. Such a reader may
    /// resume before a restore is confirmed, because its secrets are withheld separately. It must still learn of repeated
    /// revocations, and an agent reports the revocations of keys that were lost.
    fn uses_secrets(&self, state: &State) -> bool {
        let is_gate_or_binding = self.cursor.view().delivery_consumer().is_some_and(|name| {
            state.check_gate(name).is_ok()
                || state.source_of(&format!("consumer/{name}")).starts_with("kubernetes:")
        });
        is_gate_or_binding || self.stated_use != StatedUse::Unknown
    }

    /// Waits for a new event or the next heartbeat, and returns the state to send from.
    async fn wait_for_change(
        &self,
        revisions: &mut tokio::sync::watch::Receiver<u64>,
        heartbeat_due: Instant,
    ) -> Result<LinearizedState, StreamEnd> {
        tokio::time::sleep_until(self.paused_until).await;
        let context = &self.call.context;
        let local = || {
            let state = context.consensus.local();
            LinearizedState { as_of: state.now(), state }
        };
        // Mark the revision as seen before reading the state, so that an event in between wakes the loop again.
        if *revisions.borrow_and_update() > self.cursor.revision() {
            return Ok(local());
        }
        tokio::select! {
            changed = revisions.changed() => match changed {
                Ok(()) => Ok(local()),
                Err(_) => Err(CallError::ShuttingDown.into()),
            },
            () = tokio::time::sleep_until(heartbeat_due) => {
                // Only the cluster can confirm that the state is current. A partitioned node falls back to its
                // local state, so its heartbeats keep the timestamp of the last command that it applied.
                let read = tokio::time::timeout(HEARTBEAT_READ_TIMEOUT, context.shared_read.read()).await;
                Ok(read.ok().and_then(Result::ok).unwrap_or_else(local))
            }
        }
    }

    async fn send_snapshot(&mut self, snapshot: v1::Snapshot) -> Result<(), StreamEnd> {
        let revision = snapshot.revision;
        self.cursor.record_delivery(&self.call.context.feed_batches, revision).await?;
        self.send(Message::Snapshot(snapshot)).await?;
        self.cursor.advance_past_snapshot(revision);
        Ok(())
    }

    async fn send_events(&mut self, events: Vec<v1::Event>) -> Result<(), StreamEnd> {
        let Some(last) = events.last().map(|event| event.revision) else { return Ok(()) };
        let batches = &self.call.context.feed_batches;
        self.cursor.record_delivery(batches, last).await?;
        batches.wait_for_send_permit().await;
        for event in events {
            self.send(Message::Event(event)).await?;
        }
        self.cursor.advance_to(last);
        self.paused_until = Instant::now() + pause_for_streams(self.call.context.stream_limit.open_count());
        Ok(())
    }

    async fn send(&self, message: Message) -> Result<(), StreamEnd> {
        self.sender.send(v1::WatchResponse { message: Some(message) }).await
    }
}

/// Refuses a cursor that is ahead of the current state, and reports it if it is a consumer's own.
pub(super) async fn check_cursor(
    call: &ApiCall,
    view: &FeedView,
    after: u64,
    current: &State,
) -> Result<(), CallError> {
    let last = current.revision();
    if after <= last {
        return Ok(());
    }
    if let Some(consumer) = view.delivery_consumer()
        && current.is_unknown_revision_news(consumer)
    {
        let command = RecordDelivery { upto: [(consumer.clone(), after)].into() };
        if let Err(error) = call.context.consensus.propose("system".into(), command.into()).await {
            tracing::warn!(%error, %consumer, after, "failed to record that a consumer is ahead of the cluster");
        }
    }
    let message = format!("there is no revision {after} yet; the latest is {last}");
    Err(CallError::refused(Code::UnknownRevision, message))
}

fn pause_for_streams(streams: usize) -> Duration {
    let streams = u32::try_from(streams.saturating_sub(FEW_STREAMS)).unwrap_or(u32::MAX);
    PAUSE_PER_STREAM.saturating_mul(streams).min(MAX_PAUSE)
}
