//! A reader's position in the feed, and the next batch to send.

use api::v1;
use model::{State, resource::consumer::Subscription};

use super::{snapshot::snapshot, view::View};
use crate::{error::CallError, service::feed_batches::FeedBatches};

const BATCH: usize = 128;

pub(super) struct Cursor {
    view: View,
    /// Every event up to this revision has been sent.
    revision: u64,
    /// The revision of the last event of this stream.
    previous: u64,
    /// The last subscription seen; `None` before the first batch. A change triggers a snapshot.
    subscription: Option<Subscription>,
}

pub enum Next {
    Snapshot(v1::Snapshot),
    Events(Vec<v1::Event>),
    Nothing,
}

impl Cursor {
    pub(super) const fn new(view: View, revision: u64) -> Self {
        Self { view, revision, previous: 0, subscription: None }
    }

    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the next batch. The caller then calls [`Self::deliver`], sends the batch and calls [`Self::pass`].
    pub(super) fn next(&mut self, state: &State) -> Result<Next, CallError> {
        let visible = self.view.events_in(state)?;
        let subscription = visible.subscription();
        let changed = self.subscription.as_ref().is_some_and(|last| *last != subscription);
        if self.subscription.is_none() {
            self.previous = visible.last_up_to(state, self.revision);
        }
        let needs_snapshot = changed || visible.is_behind(state, self.revision);
        if needs_snapshot {
            let snapshot = snapshot(state, &subscription);
            self.subscription = Some(subscription);
            return Ok(Next::Snapshot(snapshot));
        }
        self.subscription = Some(subscription);
        let mut events = Vec::new();
        for event in visible.after(state, self.revision).take(BATCH) {
            events.push(visible.show(event, self.previous));
            self.previous = event.revision;
        }
        if !events.is_empty() {
            return Ok(Next::Events(events));
        }
        self.revision = self.revision.max(state.revision());
        Ok(Next::Nothing)
    }

    /// Commits the delivery. Call this before sending, so that no acknowledgement arrives for an event that is recorded
    /// as never sent.
    pub(super) async fn deliver(&self, batches: &FeedBatches, upto: u64) -> Result<(), CallError> {
        match self.view.receiver() {
            Some(consumer) => batches.deliver(consumer, upto).await,
            None => Ok(()),
        }
    }

    /// Records that every event up to `revision` has been sent.
    pub(super) const fn pass(&mut self, revision: u64) {
        self.revision = revision;
    }

    /// Like [`Self::pass`], after a snapshot, which replaces all earlier events.
    pub(super) const fn pass_snapshot(&mut self, revision: u64) {
        self.revision = revision;
        self.previous = revision;
    }
}
