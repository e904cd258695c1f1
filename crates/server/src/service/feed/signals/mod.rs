//! Serves the feed as OpenID Shared Signals Framework 1.0 streams. A receiver creates its consumer's stream and gets
//! signed events by push or poll. All transports share the consumer's receipts.

mod answers;
mod event_type;
mod leases;
mod poll;
mod push;
mod set;
mod streams;

use model::{State, name::ConsumerName, resource::signals::Stream};

pub(crate) use answers::Answers;
pub(crate) use event_type::{EventType, delivered};
pub(crate) use leases::Leases;
pub(crate) use poll::poll;
pub(super) use push::push;
pub(super) use set::{Recipient, SignalContent};
pub(crate) use streams::{
    Push, StreamRequest, authorization, create, find, remove, replace, set_status, stream_of, verify,
};

/// Returns the consumer's stream if it has this id.
fn stream_in<'a>(state: &'a State, consumer: &ConsumerName, id: &str) -> Option<&'a Stream> {
    state.consumers().get(consumer)?.channel.stream().filter(|stream| stream.id == id)
}
