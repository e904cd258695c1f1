//! Pauses other work for a moment after a revocation, so that its endings have the processors to themselves.

use model::{
    State,
    feed::event::ReasonCode,
    time::{Span, Time},
};

/// From how many versions on a revocation is large.
const LARGE: usize = 32;
/// A large revocation is often one of several, so the pause lasts this long for each revoked version.
const PER_VERSION: Span = Span(2);
const LONGEST: Span = Span::seconds(1);

/// Returns until when the work that endings may delay does not start at any target.
pub fn paused_until(state: &State, now: Time) -> Option<Time> {
    let recent = state.revocations().values().rev().take_while(|it| now < it.at.plus(LONGEST));
    let ends = recent
        .filter(|it| it.code != ReasonCode::Hold && it.revisions.len() >= LARGE)
        .map(|it| it.at.plus(Span(PER_VERSION.0 * it.revisions.len() as u64).min(LONGEST)));
    // The limit holds even if this node's clock is behind the leader's.
    let after_revocations = ends.filter(|until| now < *until && *until <= now.plus(LONGEST)).max();
    after_revocations.max(state.head_start_of_endings(now))
}
