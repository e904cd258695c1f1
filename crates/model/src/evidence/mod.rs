//! The evidence behind the claims that a value is refused and that consumers have switched.
//!
//! - A refusal counts only with a [`RefusalControl`]: a sign that the same test can also succeed.
//! - Where a target needs time to spread a change, a test is repeated until its results are steady.
//! - A user that can log in again after its proof is disabled again (`revival`, `revived_users`).
//! - An acknowledgement says what the consumer checked, and the target is searched for the new login (`switch`).
//!
//! Workers evaluate each test. This module stores their results, from feature level 5 on.

mod exceptions;
mod replay;
mod revival;
mod revived_users;
mod rights;
mod switch;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::exceptions::is_refused_except_sessions;
pub use self::{
    exceptions::{OPEN_SESSIONS, RefusalExceptions, UNSEEN_CLIENTS},
    revival::{EndedLogin, RecordRevivedLogins},
    revived_users::RecordRevivedUser,
    rights::KeyRights,
    switch::{AckBasis, SwitchEvidence, UseCheck, UseCheckResult, describe_login_use},
};
use crate::{
    State,
    level::Level,
    process::attempt::{PlaceObservation, PlaceStatus},
    resource::credential::{Version, VersionState},
    stored,
    time::{Span, Time},
};

/// The details of the latest test at a place. The default is a test that an earlier release recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceTest {
    /// When the result was recorded.
    pub at: Option<Time>,
    /// Since when every test has had this result.
    pub steady_since: Option<Time>,
    pub control: Option<RefusalControl>,
    /// Set while the result is provisional: how long to wait before the next test.
    pub repeat_after: Option<Span>,
    /// Only set in a worker's report. The model moves it to [`VersionEvidence::listed_as`].
    pub listed_as: Option<String>,
    /// For a root that has left a trust bundle: the identifier by which certificates name it. It outlasts the root's value.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub root_identifier: Option<String>,
}

/// The evidence that a refusal is real, and not the result of a test that always fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalControl {
    /// The same test accepted the value that stays in use.
    AcceptsCurrent,
    /// The same test accepted this value at that time.
    AcceptedBefore(Time),
    /// The result is a statement of the issuer, which needs no control.
    IssuerStatement,
    /// The same test accepted the administrative login.
    AcceptsAdmin,
    /// The same test accepted another lease with the same access, in the minute before this one was issued.
    AcceptedOtherLease,
}

/// What is known about a version in addition to its latest tests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionEvidence {
    /// When each place last accepted the version. It is kept from the retirement until the proof.
    pub accepted: BTreeMap<String, Time>,
    /// When it was first retired at the target. The time that the target needs to spread the change counts from then.
    pub retired: Option<Time>,
    /// When the target first showed an application using it.
    pub seen_in_use: Option<Time>,
    /// When its user or key was last found enabled again after the proof.
    pub revived: Option<Time>,
    /// The name under which the target showed it as disabled when its refusal was proven. Only set for targets that need
    /// special rights or settings to show this, as a sign that a revival can be detected there.
    pub listed_as: Option<String>,
    /// The rights that were last read at the target. At most one version of a credential holds them.
    pub rights: Option<KeyRights>,
    /// See [`crate::command::AdoptedSecret::unclaimed_user`].
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub unclaimed_user: Option<String>,
    /// Its state before a restore lost its secret, if applications may have been using it. It is cleared when a new password
    /// replaces it.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub lost_as: Option<VersionState>,
    /// Whether the version was adopted, although the rollback of its successor has verified it since.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub was_adopted: bool,
    /// Whether a rotation has ended the version because of a leak or a departure.
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_6")]
    pub was_exposed: bool,
}

impl Version {
    pub(crate) fn evidence_mut(&mut self) -> &mut VersionEvidence {
        self.evidence.get_or_insert_default()
    }

    pub(crate) fn is_destroyed(&self) -> bool {
        self.state == VersionState::Destroyed
    }

    /// The places where the test is provisional, and is going to be repeated.
    pub fn provisional_places(&self) -> impl Iterator<Item = &PlaceObservation> {
        self.places.iter().filter(|place| place.test.repeat_after.is_some())
    }

    /// Whether every place has refused the version, and only the target's delay keeps that from being final.
    #[must_use]
    pub fn is_refused_so_far(&self) -> bool {
        let count = |status| self.places.iter().filter(|place| place.found == status).count();
        count(PlaceStatus::RefusedSoFar) > 0
            && count(PlaceStatus::RefusedSoFar) + count(PlaceStatus::Refused) == self.places.len()
    }
}

impl State {
    /// Whether the cluster stores the evidence of this module.
    #[must_use]
    pub fn keeps_evidence(&self) -> bool {
        self.level() >= Level::FIFTH
    }

    /// When each place last accepted a version. The empty name stands for a target that is a single place.
    #[must_use]
    pub fn acceptances_of(&self, version: &Version) -> BTreeMap<String, Time> {
        let mut accepted = version.evidence.as_ref().map(|known| known.accepted.clone()).unwrap_or_default();
        let name = &version.credential;
        // For key rings and certificates, `verified` is set even if no place has accepted the version.
        if !self.is_key_ring(name) && !self.is_certificate(name) {
            let last_accepted = version.verified.max(self.last_live_check_below_level_5(version));
            if let Some(at) = last_accepted {
                accepted.entry(String::new()).or_insert(at);
            }
        }
        let working = version.places.iter().filter(|place| place.found == PlaceStatus::Works);
        accepted.extend(
            working.filter_map(|place| Some((place.place.clone(), place.test.at.or(version.verified)?))),
        );
        accepted
    }
}
