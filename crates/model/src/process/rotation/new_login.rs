//! The new login can stop working during its rollout, for example because someone deletes the key. So the node that is
//! asked for a turn tests that login first, and records a failure as a login check.
//!
//! - While the last test has failed, no instance gives up an old value that works.
//! - An inconclusive test counts as failed, unless the login could not be tested everywhere when it was verified.
//! - Only the leader's login checks repeat a failed test, because an instance's node may be unable to reach the target.
//!   A refusal is repeated rarely, because failed logins can lock an account.
//!
//! This applies from feature level 6 on.

use super::{Rotation, RotationStage};
use crate::{
    State, caps,
    name::{ConsumerName, CredentialName},
    process::attempt::{Liveness, PlaceStatus},
    resource::credential::Version,
    time::{Span, Time},
};

const MIN_PAUSE: Span = Span::seconds(5);
const MAX_PAUSE_WHILE_UNKNOWN: Span = Span::minutes(1);
/// How long a recorded success replaces the test before a turn.
const PASSED_TEST_VALIDITY: Span = Span::seconds(10);

impl Version {
    /// Whether its verification has succeeded at every place, so that an inconclusive test is a change for the worse.
    #[must_use]
    pub fn is_verified_everywhere(&self) -> bool {
        self.places.iter().all(|place| place.found == PlaceStatus::Works)
    }
}

impl State {
    /// Whether the credential is being rolled out, and its new login has not passed its last test.
    pub(crate) fn has_failed_new_login(&self, credential: &CredentialName) -> bool {
        self.new_login_of(credential).is_some_and(|(_, new)| self.failed_test_of(new).is_some())
            || self.fallback_version_of(credential).is_some()
    }

    /// When the new login's last test failed, and why, if an instance of the consumer waits because of that.
    pub(crate) fn test_that_halts(
        &self,
        rotation: &Rotation,
        consumer: &ConsumerName,
    ) -> Option<(Time, &str)> {
        let (_, new) = self.new_login_of(&rotation.credential)?;
        let (_, at, reason) = self.failed_test_of(new)?;
        self.has_instance_waiting_for(consumer, new).then_some((at, reason))
    }

    /// The version to test before a request for a turn is proposed.
    pub(crate) fn new_login_to_test(&self, credential: &CredentialName, now: Time) -> Option<&Version> {
        let (rotation, new) = self.new_login_of(credential)?;
        let last = self.login_checks().get(&(credential.clone(), new.number));
        let has_just_passed =
            last.is_some_and(|it| it.found == Liveness::Live && now < it.at.plus(PASSED_TEST_VALIDITY));
        (!has_just_passed && !self.has_running_search(rotation)).then_some(new)
    }

    /// Whether the new login may be tested during a check of the target's sessions that starts now.
    #[must_use]
    pub fn may_test_new_login(&self, rotation: &Rotation) -> bool {
        let Some((_, new)) = self.new_login_of(&rotation.credential) else { return false };
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        let subscribers = Vec::from_iter(
            self.consumers()
                .values()
                .filter(|it| it.subscription.covers_credential(&credential.name, &credential.target)),
        );
        let is_waited_for = subscribers.iter().any(|it| self.has_instance_waiting_for(&it.name, new));
        if self.has_running_search(rotation) {
            return is_waited_for && self.failed_test_of(new).is_some();
        }
        // After the acknowledgement, an optional instance that never asks for a turn must not hide the others' sessions.
        let has_outdated_instance =
            subscribers.iter().flat_map(|it| self.instances_of(&it.name)).any(|(_, row)| {
                row.follows(&new.credential) && row.versions.get(&new.credential) != Some(&new.number)
            });
        is_waited_for
            || self.awaited_consumers(rotation).next().is_some()
            || (has_outdated_instance && !rotation.is_acknowledged)
    }

    /// No turn is preceded by a test during a search, which could mistake the test login for an application.
    pub(super) fn has_running_search(&self, rotation: &Rotation) -> bool {
        rotation.watch.replica_search.is_running() || self.is_searching(rotation)
    }

    /// Whether any halted rollout waits for a login check that is due.
    #[must_use]
    pub fn has_new_login_to_retest(&self, now: Time) -> bool {
        let mut rotations = self.announced.iter().filter_map(|id| self.rotations().get(id));
        rotations.any(|rotation| self.new_login_to_retest(&rotation.credential, now).is_some())
    }

    /// The number of the new version, if an instance waits because its test has failed, and the pause is over, or if a
    /// rollback waits for its test.
    pub(crate) fn new_login_to_retest(&self, credential: &CredentialName, now: Time) -> Option<u32> {
        let (rotation, new) = self.new_login_of(credential)?;
        if self.is_rollback_test_due(rotation, now) {
            return Some(new.number);
        }
        let (found, at, _) = self.failed_test_of(new)?;
        let pause = if found == Liveness::Unknown {
            at.since(new.verified.unwrap_or(new.created)).clamp(MIN_PAUSE, MAX_PAUSE_WHILE_UNKNOWN)
        } else {
            caps::REFUSED_LOGIN_CHECK_INTERVAL
        };
        let is_due = at.plus(pause) <= now
            && self.consumers().values().any(|it| self.has_instance_waiting_for(&it.name, new));
        is_due.then_some(new.number)
    }

    fn new_login_of(&self, credential: &CredentialName) -> Option<(&Rotation, &Version)> {
        let rotation = self.open_rotation_of(credential)?;
        let new = self.versions().get(&(credential.clone(), rotation.to?))?;
        let is_rolling_out = matches!(rotation.stage, RotationStage::Drain | RotationStage::Quarantined)
            && rotation.reverting.is_none()
            && self.credentials().get(credential)?.current == Some(new.number)
            && self.hold_on_new_version(rotation).is_none();
        (is_rolling_out && self.can_watch(rotation) && !self.is_observing()).then_some((rotation, new))
    }

    /// The result, the time and the reason of a version's last test, if that has failed.
    fn failed_test_of(&self, version: &Version) -> Option<(Liveness, Time, &str)> {
        let check = self.login_checks().get(&(version.credential.clone(), version.number))?;
        let has_failed = match check.found {
            Liveness::Live => false,
            Liveness::Refused | Liveness::Absent => true,
            // A version that is awaited after a restore is withheld, and has tests of its own.
            Liveness::Unknown => !check.is_awaited && version.is_verified_everywhere(),
        };
        has_failed.then_some((check.found, check.at, check.note.as_str()))
    }

    fn has_instance_waiting_for(&self, consumer: &ConsumerName, new: &Version) -> bool {
        self.instances_of(consumer).any(|(_, row)| {
            row.status.is_waiting
                && !row.status.is_gone(self.now())
                && row.follows(&new.credential)
                && row.versions.get(&new.credential) != Some(&new.number)
        })
    }
}
