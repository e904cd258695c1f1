//! The rights that a login was granted, and the usage that its target observed.

mod gate;
mod measurement;
mod record;
mod suggest;
mod sum;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use gate::{ForwardedRequest, GateEvidence};
pub use measurement::UsageMeasurement;
pub(crate) use record::format_short_list;
pub use record::*;
pub use suggest::{SuggestedTemplate, UnusedThreshold};
pub use sum::{AccessSource, RightUsage, UsageSum, UsageVerdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AccessAction {
    Read,
    Write,
    /// Neither a read nor a write, or the target does not distinguish them: a command, a service or a function.
    Other,
}

impl AccessAction {
    crate::enum_names! {
        Read = "read",
        Write = "write",
        Other = "use",
    }
}

/// One action on one object, which is named as in [`crate::resource::permissions::LeasePermissions`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AccessRight {
    pub action: AccessAction,
    pub object: String,
}

impl AccessRight {
    pub fn new(action: AccessAction, object: impl Into<String>) -> Self {
        Self { action, object: object.into() }
    }

    /// Whether this right includes `other`. A pattern is compared up to its first wildcard, so it may match too much.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let fits = match self.object.split_once(['*', '?', '[', '%']) {
            Some((prefix, _)) => other.object.starts_with(prefix),
            None => self.object == other.object,
        };
        fits && self.action == other.action
    }
}

impl std::fmt::Display for AccessRight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.action.as_str(), self.object)
    }
}

/// The target's counts for one login since its creation or the last counter reset. Contains no statement literals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedUsage {
    pub coverage: UsageCoverage,
    /// The source of the counts, such as `pg_stat_statements`. Empty if there is none.
    pub source: String,
    /// What could not be observed, and how to make it observable. Empty if the coverage is complete.
    pub gap: String,
    /// How often each right was used.
    pub used: Vec<(AccessRight, u64)>,
    /// How often the target refused an action that the login is not allowed to perform.
    pub refused: Vec<(AccessRight, u64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum UsageCoverage {
    #[default]
    Unmeasured,
    /// The listed uses happened, but there may be others, so no right can be considered unused.
    Partial,
    /// A right that is not listed was not used: a second source shows that the counters have missed nothing.
    Whole,
}

impl ObservedUsage {
    pub fn unmeasured(gap: impl Into<String>) -> Self {
        Self { gap: gap.into(), ..Self::default() }
    }
}

/// Sums the counts per right, sorted by right.
pub fn sum_by_right(counts: impl IntoIterator<Item = (AccessRight, u64)>) -> Vec<(AccessRight, u64)> {
    let mut sums: BTreeMap<AccessRight, u64> = BTreeMap::new();
    for (right, count) in counts {
        let sum = sums.entry(right).or_default();
        *sum = sum.saturating_add(count);
    }
    sums.into_iter().collect()
}
