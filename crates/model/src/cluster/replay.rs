//! Frozen: the rules of the cluster that feature level 2 has replaced. They only serve clusters and logs below that level.

use crate::{State, level::Level};

impl State {
    /// Whether a data key may be destroyed although a running `install` could still seal a value under it.
    pub(super) fn ignores_running_installs_below_level_2(&self) -> bool {
        self.level() < Level::SECOND
    }

    /// Whether no schedule fires a second time in the hour that repeats when the clocks go back.
    pub(super) fn skips_repeated_hour_below_level_2(&self) -> bool {
        self.level() < Level::SECOND
    }
}
