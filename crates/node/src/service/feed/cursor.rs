//! A reader's position in the feed, and the next batch to send.

use api::v1;
use model::{State, resource::consumer::Subscription};

use super::{snapshot::build_snapshot, view::FeedView};
use crate::{error::CallError, service::feed_batches::FeedBatches};

const MAX_BATCH_EVENTS: usize = 128;

pub(super) struct FeedCursor {
    view: FeedView,
    /// Every event up to this revision has been sent.
    revision: u64,
    /// The revision of the last event that this reader can see and has received. The next event names it as its predecessor.
    previous: u64,
    /// The last subscription seen; `None` before the first batch. A change triggers a snapshot.
    subscription: Option<Subscription>,
}

pub enum FeedBatch {
    Snapshot(v1::Snapshot),
    Events(Vec<v1::Event>),
    Empty,
}

impl FeedCursor {
    pub(super) const fn new(view: FeedView, revision: u64) -> Self {
        Self { view, revision, previous: 0, subscription: None }
    }

    pub(super) const fn view(&self) -> &FeedView {
        &self.view
    }

    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the next batch. The caller then calls [`Self::record_delivery`], sends the batch and calls [`Self::advance_to`].
    pub(super) fn next_batch(&mut self, state: &State) -> Result<FeedBatch, CallError> {
        let visible = self.view.visible_events(state)?;
        let subscription = visible.subscription();
        let changed = match &self.subscription {
            Some(last) => *last != subscription,
            None => visible.was_widened_since(self.revision),
        };
        if self.subscription.is_none() {
            self.previous = visible.last_revision_up_to(state, self.revision);
        }
        let needs_snapshot = changed || visible.needs_snapshot(state, self.revision);
        if needs_snapshot {
            let snapshot = build_snapshot(state, &subscription);
            self.subscription = Some(subscription);
            return Ok(FeedBatch::Snapshot(snapshot));
        }
        self.subscription = Some(subscription);
        let mut events = Vec::new();
        for event in visible.events_after(state, self.revision).take(MAX_BATCH_EVENTS) {
            events.push(visible.wire_event(event, self.previous));
            self.previous = event.revision;
        }
        if !events.is_empty() {
            return Ok(FeedBatch::Events(events));
        }
        self.revision = self.revision.max(state.revision());
        Ok(FeedBatch::Empty)
    }

    /// Commits the delivery. Call this before sending, so that no acknowledgement arrives for an event that is recorded
    /// as never sent.
    pub(super) async fn record_delivery(&self, batches: &FeedBatches, upto: u64) -> Result<(), CallError> {
        match self.view.delivery_consumer() {
            Some(consumer) => batches.record_delivery(consumer, upto).await,
            None => Ok(()),
        }
    }

    /// Records that every event up to `revision` has been sent.
    pub(super) const fn advance_to(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// Like [`Self::advance_to`], after a snapshot, which replaces all earlier events.
    pub(super) const fn advance_past_snapshot(&mut self, revision: u64) {
        self.revision = revision;
        self.previous = revision;
    }
}
