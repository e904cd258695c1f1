//! Recognizes an imported value that the cluster has ended before, under any name.

use std::collections::{BTreeMap, BTreeSet};

use super::LeakSubject;
use crate::{
    State,
    feed::event::{EventSubject, RevocationSubject},
    level::Level,
    resource::credential::{PutCredential, Version},
    sealed::Ciphertext,
};

/// How a value was ended, with the name of the version or grant that it belonged to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndedValue {
    /// A revocation or a hold declared it invalid.
    Revoked(String),
    /// A rotation replaced it, its grant has ended, or the record of its end is pruned.
    Retired(String),
}

impl State {
    /// Returns for each newly sealed value how it was ended before, if it was. Releasing a credential ends no value.
    #[must_use]
    pub fn find_ended_values<'a>(
        &self,
        values: impl IntoIterator<Item = Option<&'a Ciphertext>>,
    ) -> Vec<Option<EndedValue>> {
        // Results are cached, because many logins may share one password.
        let (mut known, mut revocations) = (BTreeMap::new(), None);
        let mut end_of = |fingerprint| -> Option<EndedValue> {
            let ended = known.entry(fingerprint).or_insert_with(|| {
                let subjects = self.index.features.subjects_with(fingerprint);
                let ends = subjects.filter_map(|subject| {
                    self.end_of(subject, revocations.get_or_insert_with(|| self.revocation_revisions()))
                });
                ends.min()
            });
            ended.clone()
        };
        values.into_iter().map(|value| value?.fingerprints().filter_map(&mut end_of).min()).collect()
    }

    /// The revoked versions of key rings, and of credentials that are gone. In a trust bundle, a version's `principal`
    /// identifies its public key, so a caller can recognize a revoked key even in another certificate.
    pub fn revoked_keys(&self) -> impl Iterator<Item = &Version> {
        let revisions = self.revocation_revisions();
        self.versions().values().filter(move |version| {
            version.revoked_revision.is_some_and(|revision| revisions.contains(&revision))
                && self.credentials().get(&version.credential).is_none_or(|row| self.has_key_ring(row))
        })
    }

    /// People who have read a released credential still know its value when it is adopted again.
    pub(crate) fn inherit_reads(&mut self, put: &PutCredential) {
        if self.level() < Level::FIFTH {
            return;
        }
        let Some(adopt) = &put.adopt else { return };
        // A release is the only way to move a credential to another identity.
        let activities = if self.level() >= Level::SIXTH && adopt.version > 1 {
            Vec::from_iter(self.identity_activities().values())
        } else {
            Vec::from_iter(self.identity_activities().get(&put.identity))
        };
        let latest = activities.iter().filter_map(|it| it.read_by.get(&put.name)).flatten();
        let earlier = activities.iter().flat_map(|it| &it.also_read).filter(|(name, ..)| *name == put.name);
        let has_same_value = |number: u32| {
            let known = self.fingerprints().get(&LeakSubject::Version(put.name.clone(), number));
            known.is_some_and(|row| adopt.sealed.fingerprints().any(|value| row.values.contains(&value)))
        };
        let reads = latest.chain(earlier.map(|(_, person, number)| (person, number)));
        let people: Vec<_> =
            reads.filter(|(_, number)| has_same_value(**number)).map(|(person, _)| person.clone()).collect();
        let is_original = self
            .versions_of(&put.name)
            .any(|it| it.number < adopt.version && it.is_adopted() && has_same_value(it.number));
        let activity = self.identity_activities().get(&put.identity);
        if !is_original && activity.is_some_and(|it| it.former_owners.contains_key(&put.name)) {
            self.update_activity(&put.identity, |it| drop(it.former_owners.remove(&put.name)));
        }
        for person in people {
            self.record_read_by_person(&put.name, adopt.version, &person);
        }
    }

    fn end_of(&self, subject: &LeakSubject, revocations: &BTreeSet<u64>) -> Option<EndedValue> {
        let (credential, number) = match subject {
            LeakSubject::Version(credential, number) => (credential, *number),
            LeakSubject::Grant(id) => return Some(EndedValue::Retired(id.to_string())),
            LeakSubject::Token { .. } | LeakSubject::GatePassword(..) | LeakSubject::Admin(_) => return None,
        };
        let name = || format!("{credential}@{number}");
        let Some(version) = self.versions().get(&(credential.clone(), number)) else {
            return Some(EndedValue::Retired(name()));
        };
        // A hold outlives the release of its credential.
        let about = EventSubject::Version { credential: credential.clone(), version: number };
        let mut held =
            self.active_holds().flat_map(|hold| &hold.revisions).filter_map(|at| self.events().get(at));
        if version.revoked_revision.is_some_and(|at| revocations.contains(&at))
            || held.any(|event| event.about == about)
            || (version.revoked_revision.is_none()
                && self.active_holds().any(|it| names_version(&it.subject, version)))
        {
            return Some(EndedValue::Revoked(name()));
        }
        (version.revoked_revision.is_some() || version.refused.is_some()).then(|| EndedValue::Retired(name()))
    }
}

/// Whether the subject covers a version without reference to its credential's declaration, which may be gone.
fn names_version(subject: &RevocationSubject, version: &Version) -> bool {
    match subject {
        RevocationSubject::Version(name, number) => *name == version.credential && *number == version.number,
        RevocationSubject::Credential(name) => *name == version.credential,
        RevocationSubject::Credentials(names) => names.contains(&version.credential),
        RevocationSubject::Identity(_) | RevocationSubject::Grant(_) => false,
    }
}
