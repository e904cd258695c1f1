//! The lookups that are derived from the tables of fingerprints and incidents.

use std::collections::BTreeSet;

use imbl::OrdSet;

use super::{
    fingerprint::{LeakSubject, SubjectFingerprints},
    incident::Leak,
};
use crate::{State, index::min_name, name::LeakId, sealed::Fingerprint};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeakIndex {
    /// Each fingerprint with each subject that has it.
    fingerprints: OrdSet<(Fingerprint, LeakSubject)>,
    released_readers: PeopleByValue,
    released_owners: PeopleByValue,
    /// The incidents that are not closed.
    open_leaks: OrdSet<LeakId>,
}

impl LeakIndex {
    pub(crate) fn add_rows(&mut self, state: &State) {
        for (subject, row) in state.fingerprints().iter() {
            self.add_fingerprints(subject, row);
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

    pub(super) fn add_fingerprints(&mut self, subject: &LeakSubject, row: &SubjectFingerprints) {
        for fingerprint in &row.values {
            self.fingerprints.insert((*fingerprint, subject.clone()));
            if let Some(released) = &row.released {
                self.released_readers.add_people(*fingerprint, &released.read_by, subject);
                self.released_owners.add_people(*fingerprint, &released.owners, subject);
            }
        }
    }

    pub(super) fn remove_fingerprints(&mut self, subject: &LeakSubject, row: &SubjectFingerprints) {
        for fingerprint in &row.values {
            self.fingerprints.remove(&(*fingerprint, subject.clone()));
            if let Some(released) = &row.released {
                self.released_readers.remove_people(*fingerprint, &released.read_by, subject);
                self.released_owners.remove_people(*fingerprint, &released.owners, subject);
            }
        }
    }

    pub(super) fn subjects_with(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &LeakSubject> {
        let from = self.fingerprints.range((fingerprint, min_subject())..);
        from.take_while(move |(other, _)| *other == fingerprint).map(|(_, subject)| subject)
    }

    pub(super) fn readers_of_released(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &String> {
        self.released_readers.people_with(fingerprint)
    }

    pub(super) fn owners_of_released(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &String> {
        self.released_owners.people_with(fingerprint)
    }
}

/// Who knows each released value. It is sorted by person, so that an adoption need not visit all logins that share its
/// password.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PeopleByValue(OrdSet<(Fingerprint, String, LeakSubject)>);

impl PeopleByValue {
    fn add_people(&mut self, fingerprint: Fingerprint, people: &BTreeSet<String>, subject: &LeakSubject) {
        self.0.extend(people.iter().map(|person| (fingerprint, person.clone(), subject.clone())));
    }

    fn remove_people(&mut self, fingerprint: Fingerprint, people: &BTreeSet<String>, subject: &LeakSubject) {
        for person in people {
            self.0.remove(&(fingerprint, person.clone(), subject.clone()));
        }
    }

    /// Each person once. Appending `\0` gives the next greater name, which skips the person's other subjects.
    fn people_with(&self, fingerprint: Fingerprint) -> impl Iterator<Item = &String> {
        let first_from = move |name: String| {
            let (other, person, _) = self.0.range((fingerprint, name, min_subject())..).next()?;
            (*other == fingerprint).then_some(person)
        };
        std::iter::successors(first_from(String::new()), move |person| first_from(format!("{person}\0")))
    }
}

fn min_subject() -> LeakSubject {
    LeakSubject::Version(min_name(), 0)
}
