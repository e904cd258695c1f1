//! The feature levels, which say what a cluster may store.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A feature level. A cluster's level never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u32);

impl Level {
    /// The level of builds that predate feature levels.
    pub const FIRST: Self = Self(1);
    /// Release 0.2: leases, tasks, policies, sign-in, notifications and webhooks. docs/internals/storage.md has the
    /// main features of each level.
    pub const SECOND: Self = Self(2);
    /// Release 0.3: gates, remote workers, freezes, rolling restarts and usage measurement.
    pub const THIRD: Self = Self(3);
    /// Release 0.4: the tagged encoding, generations, running instances and SCIM users.
    pub const FOURTH: Self = Self(4);
    /// Release 0.5: the provenance of resources, personal tokens, and the evidence behind refusals and switches.
    pub const FIFTH: Self = Self(5);
    /// Release 0.6: the states of instances, and the restart budget.
    pub const SIXTH: Self = Self(6);
    /// The highest level that this build supports.
    pub const NEWEST: Self = Self::SIXTH;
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
