//! Pauses other work for a moment after a revocation, so that its endings have the processors to themselves.

use model::{
    State,
    feed::event::ReasonCode,
    time::{Span, Time},
};

/// From how many versions on a revocation is large.
const LARGE: usize = 32;
/// A large revocation is often one of several, so other work pauses this long for each thousand revoked versions.
const OTHER_WORK_PAUSE: Span = Span::seconds(2);
/// Likewise for closing sessions. It is just long enough for the next revocation to arrive.
const SESSIONS_PAUSE: Span = Span(400);
const LONGEST: Span = Span::seconds(1);

/// Returns until when the work that endings may delay does not start at any target.
pub fn paused_until(state: &State, now: Time) -> Option<Time> {
    pause_after_revocations(state, now, OTHER_WORK_PAUSE)
}

/// Returns until when no batch of sessions is closed, because passwords that still work are more pressing.
pub fn sessions_paused_until(state: &State, now: Time) -> Option<Time> {
    pause_after_revocations(state, now, SESSIONS_PAUSE)
}

fn pause_after_revocations(state: &State, now: Time, per_thousand: Span) -> Option<Time> {
    let recent = state.revocations().values().rev().take_while(|it| now < it.at.plus(LONGEST));
    let ends = recent
        .filter(|it| it.code != ReasonCode::Hold && it.revisions.len() >= LARGE)
        .map(|it| it.at.plus(Span(per_thousand.0 * it.revisions.len() as u64 / 1_000).min(LONGEST)));
    // The limit holds even if this node's clock is behind the leader's.
    let after_revocations = ends.filter(|until| now < *until && *until <= now.plus(LONGEST)).max();
    after_revocations.max(state.head_start_of_endings(now))
}
