//! Versions: the successive values of a credential.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    evidence::VersionEvidence,
    name::CredentialName,
    process::attempt::{PlaceObservation, PlaceStatus},
    sealed::Ciphertext,
    stored,
    table::Row,
    time::Time,
};
pub use types::observation::KeyTimes;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub credential: CredentialName,
    pub number: u32,
    pub state: VersionState,
    /// The user it logs in as.
    pub principal: String,
    /// The secret, bound with [`crate::sealed::associated::version`]. `None` once the version is destroyed.
    pub sealed: Option<Ciphertext>,
    /// When it was prepared or adopted.
    pub created: Time,
    /// When a login with this version last succeeded.
    pub verified: Option<Time>,
    /// When it was declared or made invalid.
    pub revoked: Option<Time>,
    /// When a login with this version was refused. This is the only evidence that it no longer works.
    pub refused: Option<Time>,
    /// The event that announced its revocation.
    pub revoked_revision: Option<u64>,
    /// Its status at each place of the target: a server, an account or a consumer address where a login works.
    pub places: Vec<PlaceObservation>,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub times: KeyTimes,
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_5")]
    pub evidence: Option<Box<VersionEvidence>>,
}

impl Row for Version {
    type Key = (CredentialName, u32);
    const TAG: u8 = 5;
    const IN_LEDGER: bool = true;

    fn sealed_secret(&self) -> Option<&Ciphertext> {
        self.sealed.as_ref()
    }

    /// The active versions that expire.
    fn is_marked(&self) -> bool {
        self.state == VersionState::Active && self.times.expires.is_some()
    }
}

impl Version {
    /// For a version that was published: whether it comes from outside. A rotation verifies its own before it publishes it.
    #[must_use]
    pub fn is_adopted(&self) -> bool {
        self.verified.is_none() || self.evidence.as_ref().is_some_and(|it| it.was_adopted)
    }

    /// Returns the places that may still accept this version because they were unreachable.
    pub fn unreachable_places(&self) -> impl Iterator<Item = &PlaceObservation> {
        self.places.iter().filter(|observation| observation.found == PlaceStatus::NotReached)
    }

    /// Whether this version is revoked but still has to be retired at an unreachable place, or tested again.
    #[must_use]
    pub fn needs_cleanup(&self) -> bool {
        self.state == VersionState::Revoked
            && self.unreachable_places().chain(self.provisional_places()).next().is_some()
    }
}

impl State {
    /// Adds the next version of a credential, as prepared, and returns its number.
    pub(crate) fn add_version(
        &mut self,
        credential: &CredentialName,
        principal: &str,
        sealed: Option<Ciphertext>,
    ) -> u32 {
        let number = self.next_version(credential);
        let version = Version {
            credential: credential.clone(),
            number,
            state: VersionState::Prepared,
            principal: principal.to_owned(),
            sealed,
            created: self.now(),
            verified: None,
            revoked: None,
            refused: None,
            revoked_revision: None,
            places: Vec::new(),
            times: KeyTimes::default(),
            evidence: None,
        };
        self.resource.versions.put((credential.clone(), number), version);
        number
    }

    /// Call this when a credential leaves its target, so that Revolve stops disabling the users of its destroyed versions.
    pub(crate) fn forget_ended_logins(&mut self, name: &CredentialName) {
        let with_evidence = self.versions_of(name).filter(|version| version.evidence.is_some());
        let ended = with_evidence.filter(|version| version.state == VersionState::Destroyed);
        for number in Vec::from_iter(ended.map(|version| version.number)) {
            self.resource.versions.update(&(name.clone(), number), |version| version.evidence = None);
        }
    }
}

/// The lifecycle state of a version. It only moves forward, except from `Tainted` back to `Active`. That happens when
/// a rotation is rolled back, or resumes because the version it was rolled back to has been revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum VersionState {
    /// Sealed and committed. It may already be installed at the target.
    Prepared,
    Active,
    /// Still accepted, but consumers must switch to another version.
    Tainted,
    Revoked,
    /// No longer valid, and its secret is erased.
    Destroyed,
}

impl VersionState {
    /// Whether the target may still accept the version, according to the cluster's records.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Prepared | Self::Active | Self::Tainted)
    }

    crate::enum_names! {
        Prepared = "prepared",
        Active = "active",
        Tainted = "tainted",
        Revoked = "revoked",
        Destroyed = "destroyed",
    }
}
