//! Users and keys that work again after they were retired, for example because a database was restored. Revolve has erased
//! their values and cannot test a login, so it asks the target which of them are enabled.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::PlaceTest;
use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    finding::{Kind, RecordedFinding},
    hooks,
    level::Level,
    name::CredentialName,
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{PlaceObservation, PlaceStatus},
        rotation::{Rotation, RotationCause, RotationOrder, RotationStage},
    },
    resource::credential::{Credential, Strategy, Version, VersionState},
    time::Time,
};

/// A user that a rotation has disabled, or a key that it has deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedLogin {
    pub credential: CredentialName,
    /// The last version that had this principal.
    pub version: u32,
    /// The name under which the target lists it.
    pub principal: String,
}

impl From<&Version> for EndedLogin {
    fn from(version: &Version) -> Self {
        Self {
            credential: version.credential.clone(),
            version: version.number,
            principal: version.listed_name().to_owned(),
        }
    }
}

/// Reports ended logins that the target shows as enabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRevivedLogins {
    pub logins: Vec<EndedLogin>,
}

impl Apply for RecordRevivedLogins {
    const SINCE: Level = Level::FIFTH;

    fn object(&self) -> String {
        match self.logins.first() {
            Some(login) => format!("credential/{}", login.credential),
            None => "cluster".to_owned(),
        }
    }

    fn detail(&self) -> String {
        let names = self.logins.iter().map(|login| format!("{}@{}", login.credential, login.version));
        format!("enabled again: {}", names.collect::<Vec<_>>().join(", "))
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::max_count("logins", self.logins.len(), caps::MAX_LIST_ENTRIES)?;
        state.check_restore_confirmed("nothing is disabled")?;
        // A rotation may have given the user a new password since the target was asked.
        let revived: Vec<_> = self.logins.iter().filter(|login| state.is_revival_news(login)).collect();
        for login in &revived {
            state.end_again(login);
        }
        Ok(if revived.is_empty() { CommandEffect::Unchanged } else { CommandEffect::Changed })
    }
}

impl Version {
    /// The name under which the target showed the version as disabled, if it was asked.
    #[must_use]
    pub fn listed_as(&self) -> Option<&str> {
        self.evidence.as_ref()?.listed_as.as_deref()
    }

    fn listed_name(&self) -> &str {
        self.listed_as().unwrap_or(&self.principal)
    }

    /// Whether the version was in use, and Revolve has ended it and erased its value.
    pub(crate) fn is_ended_and_erased(&self) -> bool {
        self.is_destroyed() && self.revoked_revision.is_some()
    }

    /// Whether the version was found enabled again, and has yet to be ended a second time.
    #[must_use]
    pub fn is_revived(&self) -> bool {
        self.state == VersionState::Revoked
            && self.evidence.as_ref().is_some_and(|known| known.revived.is_some())
    }
}

impl State {
    /// The users and keys of a credential that must stay disabled: a rotation has ended them, and no version needs them.
    #[must_use]
    pub fn ended_logins_of(&self, credential: &Credential) -> Vec<EndedLogin> {
        let is_testable = self.targets().get(&credential.target).is_some_and(|target| {
            !target.is_manual() && !target.profile().has_key_ring && !target.profile().is_certificate
        });
        if !is_testable || self.lost().get(&credential.name).is_some() {
            return Vec::new();
        }
        // Only retirements since the last restore count, because a rotation that the backup lacks may have reused a user.
        let known_since = self.restoration().get(&0).map_or(Time(0), |restore| restore.at);
        let users = credential.strategy.usernames();
        let was_ended = |version: &&Version| {
            let ended = version.evidence.as_ref().and_then(|known| known.retired.or(known.revived));
            // A deleted key may stay listed for a while, so unlike a user it counts only once it was proven refused or
            // found working.
            ended.is_some_and(|at| at > known_since)
                && (users.contains(&version.principal.as_str())
                    || version.is_login_refused(self.level())
                    || version.places.iter().any(|place| place.found == PlaceStatus::Works))
        };
        let newest_first = || self.versions_of(&credential.name).rev();
        let needed = newest_first().filter(|version| version.state != VersionState::Destroyed);
        // Report each name once, with its newest version, and never a name that a version still needs.
        let mut seen: BTreeSet<_> = needed.map(Version::listed_name).collect();
        // A second user that never had a working version may belong to another application.
        seen.extend(self.unclaimed_user(credential));
        let ended = newest_first().filter(was_ended).filter(|version| seen.insert(version.listed_name()));
        ended.map(EndedLogin::from).collect()
    }

    /// Closes the finding about a revived user when the version that is about to be published gives it a new password. This
    /// applies only if the target also refuses the active version, which shows that it was restored to an earlier state.
    /// Otherwise the user was enabled in some other way, and a person has to investigate.
    pub(crate) fn close_repaired_revival(&mut self, name: &CredentialName, published: u32) {
        if self.level() < Level::SIXTH {
            return;
        }
        if self.refused_logins().any(|check| check.credential == *name)
            && let Some(login) = self.versions().get(&(name.clone(), published)).map(EndedLogin::from)
        {
            self.close_finding(Kind::EndOutstanding, &revival_object(&login));
        }
    }

    /// Responds to a new refusal of the current version, which may be the only sign that the target was restored. A rotation
    /// overwrites or disables a user's only password, and a listed key is found. Any other former value needs a person.
    pub(crate) fn report_unwatched_values(&mut self, name: &CredentialName) {
        if self.level() < Level::SIXTH
            || self.is_observing()
            || self.is_key_ring(name)
            || self.is_certificate(name)
        {
            return;
        }
        if self.open_rotation_of(name).is_some_and(may_explain_refusal) {
            return;
        }
        let Some(credential) = self.credentials().get(name).cloned() else { return };
        let Strategy::Overlapping { username } = &credential.strategy else {
            return self.report_overwritten_password(&credential);
        };
        let is_unwatched =
            |it: &Version| it.is_ended_and_erased() && it.principal == *username && it.listed_as().is_none();
        if self.versions_of(name).any(is_unwatched) {
            let (target, identity) = (&credential.target, Some(&credential.identity));
            let text = note!(FormerValuesMayWork, target, name, username);
            self.record_finding_at(target, identity, Kind::EndOutstanding, &former_values_object(name), text);
        }
    }

    /// A server that has missed the current password has the one before it. If that was revoked or exposed, a person has to
    /// know so even after a rotation has ended it again.
    fn report_overwritten_password(&mut self, credential: &Credential) {
        let Credential { name, target, identity, .. } = credential;
        if let Some(version) = self.revoked_password_before(credential) {
            let text = note!(RevokedPasswordMayWork, target, name, version.number, version.principal);
            let object = revoked_password_object(name);
            self.record_finding_at(target, Some(identity), Kind::EndOutstanding, &object, text);
        }
    }

    /// The value that the current version's user had before, if that was revoked or exposed.
    pub(crate) fn revoked_password_before(&self, credential: &Credential) -> Option<&Version> {
        let current = self.versions().get(&(credential.name.clone(), credential.current?))?;
        let is_overwritten = |it: &&Version| {
            it.number < current.number && it.principal == current.principal && it.is_ended_and_erased()
        };
        let overwritten = self.versions_of(&credential.name).rev().find(is_overwritten);
        overwritten.filter(|it| self.was_revoked_or_exposed(it))
    }

    fn was_revoked_or_exposed(&self, version: &Version) -> bool {
        let mut revisions = self.revocations().values().flat_map(|revocation| &revocation.revisions);
        let mut rotations =
            self.index.ended_rotations_of(&version.credential).filter_map(|id| self.rotations().get(&id));
        version.evidence.as_ref().is_some_and(|it| it.was_exposed)
            || revisions.any(|at| Some(*at) == version.revoked_revision)
            || rotations.any(|it| it.replaces_exposed_value() && it.retiring.contains(&version.number))
    }

    /// The open finding of [`Self::report_unwatched_values`].
    pub(crate) fn unwatched_values_finding(&self, name: &CredentialName) -> Option<&RecordedFinding> {
        let former_values = self.recorded_finding(Kind::EndOutstanding, &former_values_object(name));
        if former_values.is_some() || self.open_rotation_of(name).is_none() {
            return former_values;
        }
        // A user's only password may be back until the rotation has overwritten it, or has disabled that user.
        self.recorded_finding(Kind::EndOutstanding, &revoked_password_object(name))
    }

    /// Whether the finding that the version's login was enabled again is still open.
    pub(crate) fn has_revival_finding(&self, version: &Version) -> bool {
        self.recorded_finding(Kind::EndOutstanding, &revival_object(&EndedLogin::from(version))).is_some()
    }

    /// Whether reporting that this login is enabled would change anything.
    #[must_use]
    pub fn is_revival_news(&self, login: &EndedLogin) -> bool {
        let Some(credential) = self.credentials().get(&login.credential) else { return false };
        let is_reported = |object: &str| self.recorded_finding(Kind::EndOutstanding, object).is_some();
        self.ended_logins_of(credential).contains(login)
            // Revolve has already reported that it cannot disable this user.
            && !is_reported(&format!("credential/{}/{}", login.credential, login.principal))
            // While the ending has to wait, a report only records the finding, so one report is enough.
            && (self.may_end_now(credential, login) || !is_reported(&revival_object(login)))
    }

    /// The revived user that applications may be using until the refused current version is replaced.
    pub(crate) fn revived_user_in_use<'a>(&self, credential: &'a Credential) -> Option<&'a str> {
        let user = self.fallback_user(credential)?;
        let newest =
            self.versions_of(&credential.name).rev().find(|version| version.listed_name() == user)?;
        let known = newest.evidence.as_ref()?;
        (newest.is_destroyed() && known.revived.is_some() && known.retired.is_none()).then_some(user)
    }

    /// The other of two users, if the target refuses the current one. After a restore of the target, people roll the stores
    /// back to that user. It does not count if any of its values was revoked or exposed, because that one may be back.
    fn fallback_user<'a>(&self, credential: &'a Credential) -> Option<&'a str> {
        if self.level() < Level::SIXTH {
            return None;
        }
        if credential.stores.is_empty() || !self.is_current_refused(credential) {
            return None;
        }
        let name = &credential.name;
        let current = self.versions().get(&(name.clone(), credential.current?))?;
        let user = match credential.strategy.usernames()[..] {
            [first, second] if first == current.principal => second,
            [first, second] if second == current.principal => first,
            _ => return None,
        };
        let has_unsafe_value = self
            .versions_of(name)
            .filter(|it| it.principal == user)
            .any(|it| self.was_revoked_or_exposed(it));
        (!has_unsafe_value && !hooks::is_exposed(self, credential)).then_some(user)
    }

    /// An open rotation may be about to use the login, and applications may have no other that works.
    fn may_end_now(&self, credential: &Credential, login: &EndedLogin) -> bool {
        credential.rotation.is_none() && self.fallback_user(credential) != Some(login.principal.as_str())
    }

    /// Withdraws the proofs of the login's versions, because any of their values may be the one that came back. The login is
    /// ended at once if it may be. Otherwise it is reported again after the rotation that it has to wait for.
    fn end_again(&mut self, login: &EndedLogin) {
        let Some(credential) = self.credentials().get(&login.credential).cloned() else { return };
        let (name, principal, now) = (&credential.name, &login.principal, self.now());
        let ends_now = self.may_end_now(&credential, login);
        let text = note!(LoginRevived, principal, credential.target, name);
        let identity = Some(&credential.identity);
        self.record_finding_at(
            &credential.target,
            identity,
            Kind::EndOutstanding,
            &revival_object(login),
            text,
        );
        let versions = self
            .versions_of(name)
            .filter(|version| version.listed_name() == principal && version.is_ended_and_erased());
        let numbers: Vec<u32> = versions.map(|version| version.number).collect();
        let enabled = PlaceObservation {
            place: String::new(),
            found: PlaceStatus::Works,
            note: note!(ListedAsEnabled, principal).stored_at(self.level()),
            test: PlaceTest { at: Some(now), ..PlaceTest::default() },
        };
        for number in &numbers {
            self.update_version(&(name.clone(), *number), |version| {
                (version.refused, version.places) = (None, vec![enabled.clone()]);
                let evidence = version.evidence_mut();
                (evidence.revived, evidence.retired) = (Some(now), None);
                if ends_now {
                    version.state = VersionState::Revoked;
                }
            });
        }
        if ends_now {
            let policy = self.rotation_policy_of(name);
            let id = self.start_rotation(name, RotationCause::Revoked, RotationOrder::RevokeOnly, policy);
            let Some(rotation) = self.rotations().get(&id).cloned() else { return };
            self.write_rotation(Rotation { from: None, retiring: numbers, ..rotation });
        }
    }
}

fn revival_object(login: &EndedLogin) -> String {
    format!("credential/{}/{}/enabled", login.credential, login.principal)
}

/// Whether the rotation may be changing the current version at the target. It is not if it only has the old one left to end.
fn may_explain_refusal(rotation: &Rotation) -> bool {
    rotation.order != RotationOrder::OverlapFirst
        || !rotation.completed_stages.contains(RotationStage::Publish)
        || rotation.completed_stages.contains(RotationStage::Rollback)
}

fn revoked_password_object(name: &CredentialName) -> String {
    format!("credential/{name}/revoked-password")
}

fn former_values_object(name: &CredentialName) -> String {
    format!("credential/{name}/former-values")
}
