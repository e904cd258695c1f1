//! Fingerprints identify the version, grant or token that a leaked value belongs to, even after the value is erased.
//!
//! A node attaches keyed fingerprints to a value when it seals it, and the state machine copies them into a table.
//! Nothing is recorded until the cluster has a fingerprint key (docs/internals/keys.md).

mod commands;
mod ended;
mod record;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::commands::{AddFingerprintKey, AttachFingerprints, FingerprintedValue};
pub use self::ended::EndedValue;
pub(crate) use self::record::RemovedSubject;
use crate::{
    State,
    access::token::Token,
    features::leaks::incident::AdminSecret,
    level::Level,
    name::{CredentialName, GrantId, IdentityName, TokenName},
    sealed::{Ciphertext, Fingerprint, SecretLocation},
    stored,
    table::Row,
    time::Time,
};

/// What a secret value belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LeakSubject {
    Version(CredentialName, u32),
    /// A break-glass grant or a lease.
    Grant(GrantId),
    /// `created` is when the token was issued. It distinguishes tokens with the same name.
    Token {
        name: TokenName,
        created: Time,
    },
    /// A fixed password that a gate accepts in place of this credential. Requires feature level 5.
    GatePassword(CredentialName, Fingerprint),
    /// A secret that Revolve itself uses. A node compares it directly, so it has no fingerprint. Requires feature level 5.
    Admin(AdminSecret),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FingerprintMatch {
    pub subject: LeakSubject,
    pub status: ValueStatus,
}

/// How a matched value relates to the row of its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueStatus {
    /// The row exists, and shows whether the value still works.
    Stored,
    /// The token exists, but no longer accepts this secret.
    Replaced,
    /// The row was pruned. A token with the same name is a different token.
    Removed,
}

/// The fingerprints of one subject, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SubjectFingerprints {
    pub(crate) values: Vec<Fingerprint>,
    /// Whether the subject is a grant that was pruned without a proof that its login is refused.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) is_unproven: bool,
    /// Set if the subject is a version that still had its value when its credential was released.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub(crate) released: Option<ReleasedValue>,
}

/// What was known about a value when its credential was released. It outlives the credential and the identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReleasedValue {
    pub(crate) identity: IdentityName,
    /// The people who have read or supplied it.
    pub(crate) read_by: BTreeSet<String>,
    /// The owners who know its login from before Revolve managed it.
    pub(crate) owners: BTreeSet<String>,
}

impl Row for SubjectFingerprints {
    type Key = LeakSubject;
    const TAG: u8 = 230;
    const SINCE: Level = Level::FOURTH;
    const IN_AUDIT_DIGEST: bool = false;
}

impl State {
    /// Whether every stored value can be found. Until then, a lookup without a match proves nothing.
    #[must_use]
    pub fn has_all_fingerprints(&self) -> bool {
        self.fingerprint_key().is_some()
            && self.versions().count_without_fingerprints() == 0
            && self.grants().count_without_fingerprints() == 0
    }

    /// The values of versions and grants that still need fingerprints, in the order of their locations.
    pub fn values_without_fingerprints<'a>(
        &'a self,
        after: Option<&'a SecretLocation>,
    ) -> impl Iterator<Item = (SecretLocation, &'a Ciphertext)> + 'a {
        self.sealed_values_after(after).filter(|(location, sealed)| {
            matches!(location, SecretLocation::Version(..) | SecretLocation::Grant(_))
                && !sealed.has_fingerprints()
        })
    }

    /// The versions and grants that have a secret with this keyed fingerprint.
    pub fn find_by_fingerprint(&self, fingerprint: Fingerprint) -> impl Iterator<Item = FingerprintMatch> {
        let subjects = self.index.features.subjects_with(fingerprint);
        subjects
            .filter(|subject| !matches!(subject, LeakSubject::Token { .. }))
            .map(|subject| self.match_of(subject))
    }

    /// The fingerprints of a version's secrets. They outlive its value.
    #[must_use]
    pub fn version_fingerprints(&self, credential: &CredentialName, number: u32) -> Vec<Fingerprint> {
        let row = self.fingerprints().get(&LeakSubject::Version(credential.clone(), number));
        row.map(|row| row.values.clone()).unwrap_or_default()
    }

    pub(crate) fn match_of(&self, subject: &LeakSubject) -> FingerprintMatch {
        let status = if self.has_subject_row(subject) { ValueStatus::Stored } else { ValueStatus::Removed };
        FingerprintMatch { subject: subject.clone(), status }
    }

    /// The tokens that have or had a secret with this SHA-256. Their secrets cannot be guessed, so they need no key.
    pub fn find_by_token_hash(&self, hash: &[u8; 32]) -> impl Iterator<Item = FingerprintMatch> {
        self.index.features.subjects_with(Fingerprint::from_hash(hash)).filter_map(|subject| {
            let LeakSubject::Token { name, created } = subject else { return None };
            let status = match self.token_issued_at(name, *created) {
                Some(token) if token.accepts_secret(hash, self.now()) => ValueStatus::Stored,
                Some(_) => ValueStatus::Replaced,
                None => ValueStatus::Removed,
            };
            Some(FingerprintMatch { subject: subject.clone(), status })
        })
    }

    fn has_subject_row(&self, subject: &LeakSubject) -> bool {
        match subject {
            LeakSubject::Version(name, number) => self.versions().contains(&(name.clone(), *number)),
            LeakSubject::Grant(id) => self.grants().contains(id),
            LeakSubject::Token { name, created } => self.token_issued_at(name, *created).is_some(),
            LeakSubject::GatePassword(..) => !self.gate_passwords_of(subject).is_empty(),
            LeakSubject::Admin(_) => true,
        }
    }

    fn token_issued_at(&self, name: &TokenName, issued: Time) -> Option<&Token> {
        self.tokens().get(name).filter(|token| token.issued == issued)
    }
}
