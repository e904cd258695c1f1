//! Selects the events that a stream includes.

use std::ops::Bound;

use api::v1;
use document::event::to_wire;
use model::{
    State,
    feed::event::Event,
    name::ConsumerName,
    refusal::Code,
    resource::consumer::{Consumer, Subscription},
};

use crate::error::CallError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FeedView {
    /// The caller's own consumer. Sent events count as delivered.
    Own(ConsumerName),
    /// A consumer to which this node pushes events. Sent events count as delivered.
    Pushed(ConsumerName),
    /// Another consumer's stream. Sent events do not count as delivered.
    Observed(ConsumerName),
    All,
}

pub enum VisibleEvents<'a> {
    /// The reader's own cursor decides whether it needs a snapshot.
    Stream(&'a Consumer),
    /// The state tracks what this consumer has received, and so whether it needs a snapshot.
    Tracked(&'a Consumer),
    All,
}

impl FeedView {
    /// The consumer to whom events are delivered.
    pub(super) const fn delivery_consumer(&self) -> Option<&ConsumerName> {
        match self {
            Self::Own(name) | Self::Pushed(name) => Some(name),
            Self::Observed(_) | Self::All => None,
        }
    }

    pub(super) fn visible_events<'a>(&self, state: &'a State) -> Result<VisibleEvents<'a>, CallError> {
        let consumer = |name| {
            let unknown =
                || CallError::refused(Code::UnknownConsumer, format!("there is no consumer `{name}`"));
            state.consumers().get(name).ok_or_else(unknown)
        };
        match self {
            Self::Own(name) | Self::Observed(name) => consumer(name).map(VisibleEvents::Stream),
            Self::Pushed(name) => consumer(name).map(VisibleEvents::Tracked),
            Self::All => Ok(VisibleEvents::All),
        }
    }
}

impl VisibleEvents<'_> {
    pub fn subscription(&self) -> Subscription {
        match self {
            Self::Stream(consumer) | Self::Tracked(consumer) => consumer.subscription.clone(),
            Self::All => Subscription { all: true, ..Subscription::default() },
        }
    }

    /// Converts an event to its wire format, with the deadline that applies to this reader.
    pub fn wire_event(&self, event: &Event, previous: u64) -> v1::Event {
        let wire = to_wire(event, previous);
        match self {
            Self::Stream(consumer) | Self::Tracked(consumer) => {
                v1::Event { deadline_ms: consumer.deadline(event).0, ..wire }
            }
            Self::All => wire,
        }
    }

    pub fn events_after<'a>(&'a self, state: &'a State, cursor: u64) -> impl Iterator<Item = &'a Event> {
        let rest = state.events().range((Bound::Excluded(cursor), Bound::Unbounded));
        rest.map(|(_, event)| event).filter(|event| self.includes(event))
    }

    /// Returns the revision of the last event up to `cursor`, or 0 if there is none. If that event may have been pruned
    /// from the history, returns the highest revision that it could have.
    pub fn last_revision_up_to(&self, state: &State, cursor: u64) -> u64 {
        let starts_after = state.history_starts_after();
        let pruned = if self.start_revision() < starts_after { cursor.min(starts_after) } else { 0 };
        let retained = state.events().range(..=cursor).rev().map(|(_, event)| event);
        retained.filter(|event| self.includes(event)).map(|event| event.revision).next().unwrap_or(pruned)
    }

    /// Whether events after `cursor` may have been pruned from the history, or precede the consumer's declaration.
    pub(super) fn needs_snapshot(&self, state: &State, cursor: u64) -> bool {
        if let Self::Tracked(consumer) = self {
            return consumer.needs_snapshot;
        }
        // Such a position comes from an earlier consumer of the same name, whose events this one does not get.
        let precedes_consumer = cursor > 0 && cursor < self.start_revision();
        // A reader that starts from zero gets a snapshot, even if none of the pruned events concerned it.
        precedes_consumer || cursor < state.history_starts_after()
    }

    /// Whether a reader may have reached `cursor` under a narrower subscription.
    pub(super) const fn was_widened_since(&self, cursor: u64) -> bool {
        matches!(self, Self::Stream(consumer) if cursor > 0 && cursor <= consumer.widened_at)
    }

    /// Events up to this revision are not part of the stream.
    pub(super) const fn start_revision(&self) -> u64 {
        match self {
            Self::Stream(consumer) | Self::Tracked(consumer) => consumer.since,
            Self::All => 0,
        }
    }

    fn includes(&self, event: &Event) -> bool {
        match self {
            Self::Stream(consumer) | Self::Tracked(consumer) => consumer.is_recipient_of(event),
            Self::All => true,
        }
    }
}
