//! Frozen: the rule of leases that feature level 3 has replaced. It only serves clusters and logs below that level.

use crate::{State, level::Level, time::Time};

impl State {
    /// A new lease counts as revealed at once, because no separate command records when its secret was returned.
    pub(super) fn lease_revealed_at_below_level_3(&self) -> Option<Time> {
        (self.level() < Level::THIRD).then(|| self.now())
    }
}
