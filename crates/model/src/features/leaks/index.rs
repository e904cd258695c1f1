//! The lookups that are derived from the tables of fingerprints and incidents.

use imbl::OrdSet;

use super::{fingerprint::LeakSubject, incident::Leak};
use crate::{State, index::min_name, name::LeakId, sealed::Fingerprint};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeakIndex {
    /// Each fingerprint with each subject that has it.
    fingerprints: OrdSet<(Fingerprint, LeakSubject)>,
    /// The same for released values only, so that an adoption need not visit all logins that share its password.
    released: OrdSet<(Fingerprint, LeakSubject)>,
    /// The incidents that are not closed.
    open_leaks: OrdSet<LeakId>,
}

impl LeakIndex {
    pub(crate) fn add_rows(&mut self, state: &State) {
        for (subject, row) in state.fingerprints().iter() {
            self.add_fingerprints(subject, &row.values);
            if row.released.is_some() {
                self.add_released_value(subject, &row.values);
            }
        }
        state.incidents().values().for_each(|leak| self.update_leak(leak));
    }

    pub(super) fn update_leak(&mut self, leak: &Leak) {
        if leak.closed_at.is_none() {
            self.open_leaks.insert(leak.id);
        } else {
            self.open_leaks.remove(&leak.id);
        }
    }

    pub(crate) const fn open_leaks(&self) -> &OrdSet<LeakId> {
        &self.open_leaks
    }

    pub(super) fn add_fingerprints(&mut self, subject: &LeakSubject, fingerprints: &[Fingerprint]) {
        self.fingerprints.extend(fingerprints.iter().map(|fingerprint| (*fingerprint, subject.clone())));
    }

    pub(super) fn add_released_value(&mut self, subject: &LeakSubject, fingerprints: &[Fingerprint]) {
        self.released.extend(fingerprints.iter().map(|fingerprint| (*fingerprint, subject.clone())));
    }

    pub(super) fn remove_fingerprints(&mut self, subject: &LeakSubject, fingerprints: &[Fingerprint]) {
        for fingerprint in fingerprints {
            let entry = (*fingerprint, subject.clone());
            self.fingerprints.remove(&entry);
            self.released.remove(&entry);
        }
    }

    pub(super) fn subjects_with(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &LeakSubject> {
        subjects_in(&self.fingerprints, fingerprint)
    }

    pub(super) fn released_with(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &LeakSubject> {
        subjects_in(&self.released, fingerprint)
    }
}

fn subjects_in(
    entries: &OrdSet<(Fingerprint, LeakSubject)>,
    fingerprint: Fingerprint,
) -> impl Iterator<Item = &LeakSubject> {
    let from = entries.range((fingerprint, LeakSubject::Version(min_name(), 0))..);
    from.take_while(move |(other, _)| *other == fingerprint).map(|(_, subject)| subject)
}
