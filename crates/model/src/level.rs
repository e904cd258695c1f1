//! Feature levels allow rolling upgrades. A new command, field, table or behaviour is used only once the cluster
//! reaches its level. Below that level a build writes what the older release would, so mixed nodes reach the same
//! state (docs/internals/storage.md).

use serde::{Deserialize, Serialize};

use crate::{State, stored, table::Row, time::Time};
pub use types::level::Level;

/// The level of the cluster. There is no row at [`Level::FIRST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevel {
    pub level: Level,
    pub since: Time,
    /// Whether the cluster has run at a level at which a missing review always refused the next break-glass request.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub requires_reviews: bool,
}

impl Row for FeatureLevel {
    type Key = u8;
    const TAG: u8 = 31;
}

impl State {
    /// Whether a missing review refuses a break-glass request at a target that does not decide this itself.
    pub(crate) fn requires_reviews_by_default(&self) -> bool {
        let is_always_required = (Level::THIRD..Level::SIXTH).contains(&self.level());
        is_always_required || self.levels().get(&0).is_some_and(|row| row.requires_reviews)
    }

    /// The feature level that all members of the cluster support.
    #[must_use]
    pub fn level(&self) -> Level {
        self.levels().get(&0).map(|row| row.level).unwrap_or_default()
    }
}
