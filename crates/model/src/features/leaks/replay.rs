//! Frozen: the rules of leaks that feature level 6 has replaced. They only serve clusters and logs below that level.

use crate::{State, level::Level, process::grant::Grant};

impl State {
    /// Whether a leaked login counts as refused although it could not be tried at every place.
    pub(super) fn counts_as_refused_below_level_6(&self, grant: &Grant) -> bool {
        self.level() < Level::SIXTH && grant.refused_where_tried_at().is_some()
    }

    /// Whether every pruned grant counts as refused, with or without a proof.
    pub(super) fn trusts_pruned_grants_below_level_6(&self) -> bool {
        self.level() < Level::SIXTH
    }
}
