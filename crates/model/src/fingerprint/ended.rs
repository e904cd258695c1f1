//! Recognizes an imported value that the cluster has ended before, under any name.

use super::LeakSubject;
use crate::{State, feed::event::EventSubject, sealed::Ciphertext};

/// How a value was ended. Each variant has the name that the value had.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndedValue {
    /// A revocation or a hold declared it invalid.
    Revoked(String),
    /// A rotation replaced it, its grant has ended, or the record of its end is pruned.
    Retired(String),
}

impl State {
    /// Looks up the fingerprints of a newly sealed value. The value of a released credential has not ended.
    #[must_use]
    pub fn find_ended_value(&self, sealed: &Ciphertext) -> Option<EndedValue> {
        let matches = sealed.fingerprints().flat_map(|fingerprint| self.find_by_fingerprint(fingerprint));
        matches.filter_map(|found| self.end_of(&found.subject)).min()
    }

    fn end_of(&self, subject: &LeakSubject) -> Option<EndedValue> {
        let (credential, number) = match subject {
            LeakSubject::Version(credential, number) => (credential, *number),
            LeakSubject::Grant(id) => return Some(EndedValue::Retired(id.to_string())),
            LeakSubject::Token { .. } => return None,
        };
        let name = format!("{credential}@{number}");
        let Some(version) = self.versions.get(&(credential.clone(), number)) else {
            return Some(EndedValue::Retired(name));
        };
        let is_in_revocation =
            |revision| self.revocations.values().any(|row| row.revisions.contains(&revision));
        // A hold outlives the release of its credential.
        let about = EventSubject::Version { credential: credential.clone(), version: number };
        let mut held =
            self.active_holds().flat_map(|hold| &hold.revisions).filter_map(|at| self.events.get(at));
        if version.revoked_revision.is_some_and(is_in_revocation) || held.any(|event| event.about == about) {
            return Some(EndedValue::Revoked(name));
        }
        (version.revoked_revision.is_some() || version.refused.is_some()).then_some(EndedValue::Retired(name))
    }
}
