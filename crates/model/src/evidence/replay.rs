//! Frozen rules about evidence. They only serve clusters and logs below feature level 5, and must keep their results.

use crate::{State, process::attempt::Liveness, resource::credential::Version, time::Time};

impl State {
    /// The test just before a retirement cannot be stored, so the last login check stands in for it.
    pub(super) fn last_live_check_below_level_5(&self, version: &Version) -> Option<Time> {
        if self.keeps_evidence() {
            return None;
        }
        let check = self.login_checks().get(&(version.credential.clone(), version.number))?;
        (check.found == Liveness::Live).then_some(check.at)
    }
}
