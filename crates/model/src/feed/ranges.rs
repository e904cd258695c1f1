//! The revisions that a consumer has acknowledged.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A set of revisions: all up to `upto`, plus sorted, disjoint, inclusive ranges above it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionSet {
    upto: u64,
    above: Vec<(u64, u64)>,
}

impl RevisionSet {
    #[must_use]
    pub const fn up_to(upto: u64) -> Self {
        Self { upto, above: Vec::new() }
    }

    /// The highest revision up to which there is no gap.
    #[must_use]
    pub const fn cursor(&self) -> u64 {
        self.upto
    }

    /// The ranges above the cursor, inclusive.
    #[must_use]
    pub fn ranges(&self) -> &[(u64, u64)] {
        &self.above
    }

    #[must_use]
    pub fn contains(&self, revision: u64) -> bool {
        revision <= self.upto || self.above.iter().any(|&(from, to)| (from..=to).contains(&revision))
    }

    /// Adds `from..=to`. Returns whether any revision was new.
    pub fn insert_range(&mut self, from: u64, to: u64) -> bool {
        let from = from.max(self.upto + 1);
        if from > to || self.above.iter().any(|&(a, b)| a <= from && to <= b) {
            return false;
        }
        let start = self.above.partition_point(|&(_, end)| end.saturating_add(1) < from);
        let mut merged = (from, to);
        let mut end = start;
        while let Some(&(a, b)) = self.above.get(end).filter(|(a, _)| *a <= merged.1.saturating_add(1)) {
            merged = (merged.0.min(a), merged.1.max(b));
            end += 1;
        }
        self.above.splice(start..end, [merged]);
        // Treat every revision as required, so that the cursor skips no gap.
        self.advance_cursor(|next, _| Some(next));
        true
    }

    /// Adds the gaps between two ranges that end at or before `last` and contain none of the `required` revisions.
    pub(crate) fn close_gaps(&mut self, last: u64, required: &BTreeSet<u64>) {
        self.above.dedup_by(|next, previous| {
            let is_closed = next.0 <= last + 1 && required.range(previous.1 + 1..next.0).next().is_none();
            if is_closed {
                previous.1 = next.1;
            }
            is_closed
        });
    }

    /// Advances the cursor over acknowledged revisions, and over gaps that contain no event for this consumer.
    /// `first_required(from, to)` returns the first revision in `from..to` that the consumer must acknowledge.
    pub fn advance_cursor(&mut self, first_required: impl Fn(u64, u64) -> Option<u64>) {
        while let Some(&(from, to)) = self.above.first() {
            let next = self.upto + 1;
            if from <= next {
                self.upto = self.upto.max(to);
                self.above.remove(0);
                continue;
            }
            match first_required(next, from) {
                None => self.upto = from - 1,
                Some(required) => {
                    self.upto = self.upto.max(required - 1);
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_ranges_merge_and_advance_the_cursor() {
        let mut receipts = RevisionSet::up_to(2);
        assert!(receipts.insert_range(5, 6));
        assert!(receipts.insert_range(8, 9));
        assert!(!receipts.insert_range(5, 6), "a repeated range adds nothing");
        assert!(!receipts.insert_range(1, 2), "a range below the cursor adds nothing");
        assert!(receipts.insert_range(7, 7));
        assert_eq!(receipts.ranges(), [(5, 9)]);
        assert!(receipts.contains(6) && !receipts.contains(3));
        assert!(receipts.insert_range(3, 4));
        assert_eq!((receipts.cursor(), receipts.ranges().len()), (9, 0));
    }

    #[test]
    fn the_cursor_skips_revisions_that_are_not_for_the_consumer() {
        let mut receipts = RevisionSet::up_to(0);
        receipts.insert_range(4, 4);
        receipts.advance_cursor(|_, _| Some(2));
        assert_eq!(receipts.cursor(), 1, "revision 2 is not acknowledged yet");
        receipts.insert_range(2, 2);
        receipts.advance_cursor(|_, _| None);
        assert_eq!(receipts.cursor(), 4);
    }
}
