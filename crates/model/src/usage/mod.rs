//! What a login was granted, and what its target saw it do.

mod gate;
mod measurement;
mod record;
mod suggest;
mod sum;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use gate::{ForwardedRequest, GateEvidence};
pub use measurement::Measurement;
pub(crate) use record::listed;
pub use record::{LoginUsage, RecordUsage, UsageCounters};
pub use suggest::{Suggestion, Threshold};
pub use sum::{Access, RightUsage, UsageSum, Verdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Action {
    Read,
    Write,
    /// Neither, or the target does not tell which: a command, a service, a function.
    Other,
}

impl Action {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Other => "use",
        }
    }
}

/// One action on one object, which is named as in [`crate::resource::permissions::Permissions`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Right {
    pub action: Action,
    pub object: String,
}

impl Right {
    pub fn new(action: Action, object: impl Into<String>) -> Self {
        Self { action, object: object.into() }
    }

    /// Whether it includes `other`. A pattern counts as far as its first wildcard, so it errs towards including.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let fits = match self.object.split_once(['*', '?', '[', '%']) {
            Some((prefix, _)) => other.object.starts_with(prefix),
            None => self.object == other.object,
        };
        fits && self.action == other.action
    }
}

impl std::fmt::Display for Right {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.action.as_str(), self.object)
    }
}

/// What a target has counted for one login, since the login was made or the counters were reset. It holds no literal of a statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub coverage: Coverage,
    /// What counted, such as `pg_stat_statements`; empty if nothing did.
    pub source: String,
    /// What could not be seen, and what would show it; empty if the coverage is whole.
    pub gap: String,
    /// How often each right was used.
    pub used: Vec<(Right, u64)>,
    /// How often the target refused what the login may not do.
    pub refused: Vec<(Right, u64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Coverage {
    #[default]
    Unmeasured,
    /// What is listed has happened, and more may have: no right can be called unused.
    Partial,
    /// A right that is not listed was not used: a second source shows that the counters have missed nothing.
    Whole,
}

impl Usage {
    pub fn unmeasured(gap: impl Into<String>) -> Self {
        Self { gap: gap.into(), ..Self::default() }
    }
}

/// Adds up the counts of equal rights, in their order.
pub fn counted(counts: impl IntoIterator<Item = (Right, u64)>) -> Vec<(Right, u64)> {
    let mut sums: BTreeMap<Right, u64> = BTreeMap::new();
    for (right, count) in counts {
        let sum = sums.entry(right).or_default();
        *sum = sum.saturating_add(count);
    }
    sums.into_iter().collect()
}
