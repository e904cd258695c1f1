//! Frozen: the rules of leases that later feature levels have replaced. They only serve clusters and logs below those.

use crate::{State, level::Level, time::Time};

impl State {
    /// A new lease counts as revealed at once, because no separate command records when its secret was returned.
    pub(super) fn lease_revealed_at_below_level_3(&self) -> Option<Time> {
        (self.level() < Level::THIRD).then(|| self.now())
    }

    /// Whether the leases of all of a template's identities count towards one `perMinute`.
    pub(super) fn shares_lease_rate_below_level_6(&self) -> bool {
        self.level() < Level::SIXTH
    }

    /// Whether a ttl below the minimum gets the same refusal as one above the maximum.
    pub(super) fn calls_short_ttl_too_long_below_level_6(&self) -> bool {
        self.level() < Level::SIXTH
    }
}
