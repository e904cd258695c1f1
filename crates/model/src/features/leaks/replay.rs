//! Frozen: the rule of leaks that feature level 6 has replaced. It only serves clusters and logs below that level.

use crate::{State, level::Level, process::grant::Grant};

impl State {
    /// Whether a leaked login counts as refused although it could not be tried at every place.
    pub(super) fn counts_as_refused_below_level_6(&self, grant: &Grant) -> bool {
        self.level() < Level::SIXTH && grant.refused_where_tried_at().is_some()
    }
}
