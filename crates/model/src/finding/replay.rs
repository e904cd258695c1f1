//! Frozen: the rules of findings that feature levels 3 and 4 have replaced. They only serve clusters and logs below those
//! levels.

use super::{Kind, RecordedFinding};
use crate::{State, access::token::Token, caps, level::Level, note::Note};

impl State {
    /// Drops the oldest findings over the limit, whatever their kind, and does not report that.
    pub(super) fn drop_oldest_findings_below_level_4(&mut self) {
        let surplus = self.findings().len().saturating_sub(caps::MAX_RECORDED_FINDINGS_BELOW_LEVEL_4);
        let oldest: Vec<_> = self.findings().keys().take(surplus).copied().collect();
        for id in oldest {
            self.finding.findings.remove(&id);
        }
    }

    /// Level 2 keeps only the newest occurrence. Level 3 lists grown privileges, and cuts the list when it is full.
    pub(super) fn merged_text_below_level_4(&self, existing: &RecordedFinding, text: &Note) -> Note {
        if existing.kind != Kind::PrivilegeGrown || self.level() < Level::THIRD {
            return text.clone();
        }
        Note::list([existing.text.clone(), text.clone()]).bounded_for(self.level())
    }

    /// Whether the token cannot be refreshed yet, and is renewed only in the last third of its lifetime.
    pub(super) fn is_renewed_late_below_level_4(&self, token: &Token) -> bool {
        self.level() < Level::FOURTH && !token.terms.has_sliding_expiry()
    }
}
