//! One measurement of a login's usage at a target, and its size limits.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    apply::truncate_str,
    caps,
    note::{Note, note},
};
use types::usage::{AccessRight, ObservedUsage, UsageCoverage, sum_by_right};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageMeasurement {
    pub granted: BTreeSet<AccessRight>,
    /// The number of granted rights that `granted` omits.
    pub unlisted: u64,
    pub usage: ObservedUsage,
}

/// Records a gap with its frozen sentence, which signed receipts quote. Returns the note if it is the first gap.
pub(crate) fn record_coded_gap(usage: &mut ObservedUsage, gap: Note) -> Option<Note> {
    let is_first = usage.coverage == UsageCoverage::Whole;
    usage.record_gap(&gap.frozen_text());
    is_first.then_some(gap)
}

impl UsageMeasurement {
    /// Truncates the measurement to the size that is stored. Of the granted rights, the unused ones are dropped
    /// first. If used rights are dropped, the coverage becomes partial.
    #[must_use]
    pub fn truncated(self) -> Self {
        self.truncated_with_gap().0
    }

    /// Also returns the gap that the truncation has caused, if the coverage was whole.
    pub(crate) fn truncated_with_gap(self) -> (Self, Option<Note>) {
        let Self { granted, unlisted, usage } = self;
        let fits = |right: &AccessRight| right.object.len() <= caps::PLACE_BYTES;
        let truncate = |counts: Vec<(AccessRight, u64)>| -> Vec<_> {
            counts.into_iter().filter(|(right, _)| fits(right)).take(caps::MAX_MEASURED_RIGHTS).collect()
        };
        let all_used = sum_by_right(usage.used);
        let used_total = all_used.len();
        let mut usage = ObservedUsage {
            coverage: usage.coverage,
            source: truncate_str(&usage.source, caps::PLACE_BYTES).to_owned(),
            gap: truncate_str(&usage.gap, caps::TEXT_BYTES).to_owned(),
            used: truncate(all_used),
            refused: truncate(sum_by_right(usage.refused)),
        };
        let used_listed = usage.used.len();
        let gap = if used_listed < used_total {
            record_coded_gap(&mut usage, note!(RightsUnlisted, used_listed, used_total))
        } else {
            None
        };
        let granted_total = granted.len();
        let mut listed: Vec<AccessRight> = granted.into_iter().filter(fits).collect();
        if listed.len() > caps::MAX_MEASURED_RIGHTS {
            listed.sort_by_cached_key(|right| !usage.used.iter().any(|(used, _)| right.covers(used)));
            listed.truncate(caps::MAX_MEASURED_RIGHTS);
        }
        let unlisted = unlisted.saturating_add((granted_total - listed.len()) as u64);
        (Self { granted: listed.into_iter().collect(), unlisted, usage }, gap)
    }

    /// Merges the measurements of a credential's two users.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let (worse, better) =
            if self.usage.coverage <= other.usage.coverage { (self, other) } else { (other, self) };
        let usage = ObservedUsage {
            used: [worse.usage.used, better.usage.used].concat(),
            refused: [worse.usage.refused, better.usage.refused].concat(),
            ..worse.usage
        };
        let granted = &worse.granted | &better.granted;
        Self { granted, unlisted: worse.unlisted.max(better.unlisted), usage }.truncated()
    }
}
