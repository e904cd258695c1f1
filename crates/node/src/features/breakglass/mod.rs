//! Break-glass: the calls for grants and envelopes, and the detection of opened envelopes.

pub(crate) mod envelope;
pub(super) mod envelope_watch;
pub(crate) mod grant;
