//! An application in a crash loop acknowledges after each start, so the overlap could end between two of its failures. From
//! feature level 6 on, the third such failure in quick succession therefore rolls the rotation back, if the module
//! `automatic_rollback` applies to it. Otherwise it stops the rotation, which keeps the old version.
//!
//! An outage of the target starts the count again. To notice a short one, the target is checked at each failure.

use serde::{Deserialize, Serialize};

use super::RotationEvent;
use crate::{
    State,
    name::RotationId,
    note::note,
    time::{Span, Time},
};

const MAX_FAILURES: u32 = 3;
/// Failures that are further apart start the count again.
const MAX_PAUSE: Span = Span::minutes(10);

/// The failures of consumers that had acknowledged the new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedFailures {
    /// How many have followed each other closely.
    count: u32,
    last: Time,
    /// Whether the last one is still going on.
    is_open: bool,
}

impl RepeatedFailures {
    /// Must be called after a check of the target has failed.
    pub(super) const fn restart_count(&mut self) {
        self.count = 0;
    }
}

impl State {
    /// Counts a new failure. Returns whether that has ended the overlap.
    pub(super) fn track_repeated_failures(&mut self, id: RotationId) -> bool {
        let Some(rotation) = self.rotations().get(&id).filter(|it| self.is_ordinary_overlap(it)) else {
            return false;
        };
        // While the target may be at fault, a failure neither begins nor ends.
        let Some(revision) = rotation.published_revision.filter(|_| !self.is_target_in_doubt(rotation))
        else {
            return false;
        };
        let failing = self.failing_consumers(rotation).find(|it| it.consumer.has_settled(revision));
        let (old, now) = (rotation.watch.repeated_failures, self.now());
        if failing.is_some() == old.is_open {
            return false;
        }
        let mut rotation = rotation.clone();
        let Some(failing) = failing else {
            rotation.watch.repeated_failures.is_open = false;
            self.write_rotation(rotation);
            return false;
        };
        let count = if now.since(old.last) <= MAX_PAUSE { old.count + 1 } else { 1 };
        rotation.watch.repeated_failures = RepeatedFailures { count, last: now, is_open: true };
        if count < MAX_FAILURES {
            rotation.progress.retry.not_before = rotation.progress.retry.not_before.min(now);
            self.write_rotation(rotation);
            return false;
        }
        if self.can_return_to_old_version(&rotation) {
            let note = failing.rollback_note(&rotation);
            return self.roll_back_overlap(rotation, note);
        }
        let note = note!(FailureRecurs, failing.consumer.name, failing.short_detail());
        rotation.held_until = None;
        let before = self.content_digest();
        self.leave_overlap(rotation, RotationEvent::Held, &note, before)
    }
}
