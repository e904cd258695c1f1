//! Tracing spans for proposals. They cost nothing unless a subscriber enables them.
//!
//! `propose` lasts as long as the caller waits. `entry` covers the log entry that contains the command; it is a child
//! of the entry's first proposal and follows from the others. Inside it, `append` lasts until the entry is durable on
//! this node, `commit` until it is durable on a majority, and `apply` until there is an outcome.

use tracing::{Span, debug_span};

use crate::raft::Payload;

/// The target of all spans. Enable them with the log filter `revolve::trace=debug`.
pub const TARGET: &str = "revolve::trace";

tokio::task_local! {
    /// The W3C `traceparent` of this task's proposals. It is forwarded to the leader with each proposal.
    pub static ORIGIN: String;
}

/// Returns this task's trace context, or an empty string if it has none.
pub(crate) fn current_trace() -> String {
    ORIGIN.try_with(Clone::clone).unwrap_or_default()
}

pub(crate) fn propose_span(command: &'static str, forwarded: bool, trace: &str) -> Span {
    debug_span!(target: TARGET, "propose", command, forwarded, origin = trace)
}

/// A span that is closed inside its parent, so that its close event names the parent.
pub(crate) struct ChildSpan {
    parent: Span,
    span: Option<Span>,
}

impl ChildSpan {
    pub(crate) fn new(parent: &Span, span: Span) -> Self {
        Self { parent: parent.clone(), span: Some(span) }
    }

    pub(crate) fn span(&self) -> Span {
        self.span.clone().unwrap_or_else(Span::none)
    }
}

impl Drop for ChildSpan {
    fn drop(&mut self) {
        let span = self.span.take();
        self.parent.in_scope(|| drop(span));
    }
}

/// Creates the span of the log entry that contains these proposals.
pub(crate) fn entry_span<'a>(proposals: impl ExactSizeIterator<Item = &'a Span>) -> ChildSpan {
    let commands = proposals.len();
    let mut proposals = proposals.filter(|span| !span.is_disabled());
    let Some(first) = proposals.next() else { return ChildSpan::new(&Span::none(), Span::none()) };
    let entry = debug_span!(target: TARGET, parent: first, "entry", commands);
    for other in proposals {
        entry.follows_from(other);
    }
    ChildSpan::new(first, entry)
}

/// Creates the span for forwarding a proposal to the leader.
pub(crate) fn forward_span(proposal: &Span, leader: u64) -> ChildSpan {
    if proposal.is_disabled() {
        return ChildSpan::new(proposal, Span::none());
    }
    ChildSpan::new(proposal, debug_span!(target: TARGET, parent: proposal, "forward", leader))
}

/// Creates the span for making an entry durable. Returns `None` if the entry is not traced.
pub(crate) fn append_span(payload: &Payload, index: u64) -> Option<ChildSpan> {
    match payload {
        Payload::Normal(batch) if !batch.span().is_disabled() => {
            let span = debug_span!(target: TARGET, parent: batch.span(), "append", index);
            Some(ChildSpan::new(batch.span(), span))
        }
        Payload::Normal(_) | Payload::Blank | Payload::Membership(_) => None,
    }
}
