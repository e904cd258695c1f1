//! Security event tokens for OpenID Shared Signals Framework 1.0 streams, and their push delivery.

mod event_type;
mod push;
pub mod security_event_token;

pub use event_type::{SignalEventType, delivered_event_types};
pub(super) use push::push_tokens;
pub use security_event_token::{SignalContent, SignalRecipient};
