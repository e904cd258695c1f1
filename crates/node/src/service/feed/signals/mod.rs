//! Security event tokens for OpenID Shared Signals Framework 1.0 streams, and their push delivery.

mod event_type;
mod push;
pub mod set;

pub use event_type::{EventType, delivered};
pub(super) use push::push;
pub use set::{Recipient, SignalContent};
