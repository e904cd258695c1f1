//! Feature levels allow rolling upgrades. A new command, field, table or behaviour is used only once the cluster
//! reaches its level. Below that level a build writes what the older release would, so mixed nodes reach the same
//! state (docs/internals/storage.md).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    apply::Apply,
    outcome::{CommandEffect, CommandOutcome},
    table::Row,
    time::Time,
};

/// A feature level. A cluster's level never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// The level of builds that predate feature levels.
    pub const FIRST: Self = Self(1);
    /// Release 0.2: leases, tasks, policies, sign-in, notifications and webhooks. docs/internals/storage.md has the
    /// full list for each level.
    pub const SECOND: Self = Self(2);
    /// Release 0.3: gates, remote workers, freezes, rolling restarts and usage measurement.
    pub const THIRD: Self = Self(3);
    /// Release 0.4: the tagged encoding, generations, running instances and SCIM users.
    pub const FOURTH: Self = Self(4);
    /// Release 0.5: the provenance of resources, personal tokens, and the evidence behind refusals and switches.
    pub const FIFTH: Self = Self(5);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self::FIFTH;
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The level of the cluster. There is no row at [`Level::FIRST`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureLevel {
    pub level: Level,
    pub since: Time,
}

impl Row for FeatureLevel {
    type Key = u8;
    const TAG: u8 = 31;
}

impl State {
    /// The feature level that all members of the cluster support.
    #[must_use]
    pub fn level(&self) -> Level {
        self.levels.get(&0).map(|row| row.level).unwrap_or_default()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseLevel {
    /// The highest level that all members have reported to the leader.
    pub to: Level,
}

impl Apply for RaiseLevel {
    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("feature level {}", self.to)
    }

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        if self.to <= state.level() {
            return Ok(CommandEffect::Unchanged);
        }
        if state.level() < Level::FOURTH && self.to >= Level::FOURTH {
            state.enter_departures_in_ledger();
            state.discard_unconfirmed_streaks();
            state.start_generations();
            state.detach_audit_log();
        }
        if state.level() < Level::FIFTH && self.to >= Level::FIFTH {
            state.reserve_subscribed_names();
        }
        state.levels.put(0, FeatureLevel { level: self.to, since: state.now() });
        Ok(CommandEffect::Changed)
    }
}
