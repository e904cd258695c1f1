//! Recognizes an imported value that the cluster has ended before, under any name.

use std::collections::{BTreeMap, BTreeSet};

use super::{LeakSubject, ReleasedValue, SubjectFingerprints};
use crate::{
    State,
    feed::event::{EventSubject, Revocation, RevocationSubject},
    level::Level,
    name::{CredentialName, IdentityName, RevocationId},
    resource::credential::{PutCredential, Version},
    sealed::Ciphertext,
};

/// How a value was ended, with the name of the version or grant that it belonged to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndedValue {
    /// A final revocation declared it invalid.
    Revoked(String),
    /// It is invalid until this hold is lifted.
    Held(String, RevocationId),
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

    /// Keeps who knows the values of a credential with their fingerprints. Must be called before it is released.
    pub(crate) fn remember_released_values(&mut self, name: &CredentialName) {
        if self.level() < Level::SIXTH {
            return;
        }
        let Some(credential) = self.credentials().get(name).cloned() else { return };
        let with_value = self.versions_of(name).filter(|it| it.sealed.is_some());
        for (number, is_adopted) in Vec::from_iter(with_value.map(|it| (it.number, it.is_adopted()))) {
            let subject = LeakSubject::Version(name.clone(), number);
            let Some(row) = self.fingerprints().get(&subject).cloned() else { continue };
            let read_by = self.people_who_read(&credential.identity, name, |read| read == number);
            let owners = if is_adopted || self.has_unrotated_user(&credential) {
                self.former_and_present_owner(&credential).collect()
            } else {
                BTreeSet::new()
            };
            let released = Some(ReleasedValue { identity: credential.identity.clone(), read_by, owners });
            self.write_fingerprints(subject, SubjectFingerprints { released, ..row });
        }
    }

    /// People who have read a released credential still know its value when it is adopted again, under any name. As
    /// when an identity changes hands, its owners count only if they have left by then.
    pub(crate) fn inherit_reads(&mut self, put: &PutCredential) {
        if self.level() < Level::FIFTH {
            return;
        }
        let Some(adopt) = &put.adopt else { return };
        let adopted = Vec::from_iter(adopt.sealed.fingerprints());
        let may_have_same_value = |number: u32| {
            let known = self.version_fingerprints(&put.name, number);
            let cannot_compare = known.is_empty() || adopted.is_empty();
            (cannot_compare && self.level() >= Level::SIXTH) || adopted.iter().any(|it| known.contains(it))
        };
        let is_original = self
            .versions_of(&put.name)
            .any(|it| it.number < adopt.version && it.is_adopted() && may_have_same_value(it.number));
        // Only the identity knows the readers of a value that has no fingerprint, or was released below level 6.
        let mut people = self.people_who_read(&put.identity, &put.name, may_have_same_value);
        for fingerprint in &adopted {
            let owners = self.index.features.owners_of_released(*fingerprint).filter(|it| self.has_left(it));
            people.extend(self.index.features.readers_of_released(*fingerprint).chain(owners).cloned());
        }
        let activity = self.identity_activities().get(&put.identity);
        if !is_original && activity.is_some_and(|it| it.former_owners.contains_key(&put.name)) {
            self.update_activity(&put.identity, |it| drop(it.former_owners.remove(&put.name)));
        }
        for person in people {
            self.record_read_by_person(&put.name, adopt.version, &person);
        }
    }

    fn people_who_read(
        &self,
        identity: &IdentityName,
        credential: &CredentialName,
        is_selected: impl Fn(u32) -> bool,
    ) -> BTreeSet<String> {
        let Some(activity) = self.identity_activities().get(identity) else { return BTreeSet::new() };
        let latest = activity.read_by.get(credential).into_iter().flatten();
        let earlier = activity.also_read.iter().filter(|(name, ..)| name == credential);
        let reads = latest.chain(earlier.map(|(_, person, number)| (person, number)));
        reads.filter(|(_, number)| is_selected(**number)).map(|(person, _)| person.clone()).collect()
    }

    fn released_value(&self, subject: &LeakSubject) -> Option<&ReleasedValue> {
        self.fingerprints().get(subject)?.released.as_ref()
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
        if version.revoked_revision.is_some_and(|at| revocations.contains(&at)) {
            return Some(EndedValue::Revoked(name()));
        }
        if let Some(hold) = self.active_holds().find(|hold| self.has_held(hold, version)) {
            return Some(EndedValue::Held(name(), hold.id));
        }
        (version.revoked_revision.is_some() || version.refused.is_some()).then(|| EndedValue::Retired(name()))
    }

    /// Whether a hold covers a version, or did until that ended. A hold outlives the release of its credential.
    fn has_held(&self, hold: &Revocation, version: &Version) -> bool {
        let had_ended = version.revoked_revision.is_some() && version.revoked.is_some_and(|at| at < hold.at);
        if had_ended {
            return false;
        }
        let (credential, number) = (&version.credential, version.number);
        match &hold.subject {
            RevocationSubject::Version(name, held) => name == credential && *held == number,
            RevocationSubject::Credential(name) => name == credential,
            RevocationSubject::Credentials(names) => names.contains(credential),
            RevocationSubject::Identity(identity) => {
                if let Some(released) = self.released_value(&LeakSubject::Version(credential.clone(), number))
                {
                    return released.identity == *identity;
                }
                // A release below level 6 does not record the identity, so only the hold's events show it.
                let about = EventSubject::Version { credential: credential.clone(), version: number };
                self.credentials().get(credential).is_some_and(|it| it.identity == *identity)
                    || hold
                        .revisions
                        .iter()
                        .filter_map(|at| self.events().get(at))
                        .any(|it| it.about == about)
            }
            RevocationSubject::Grant(_) => false,
        }
    }
}
