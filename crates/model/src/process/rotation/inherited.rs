//! Inherited logins: users of a credential whose password was set before Revolve managed it. A revocation disables
//! them. Revolve cannot test a password that it does not know, so it never reports one as refused.

use crate::{
    State,
    feed::event::{CreateRevocation, ReasonCode, RevocationSubject},
    finding::Kind,
    level::Level,
    name::CredentialName,
    note::note,
    process::{
        attempt::{PlaceObservation, PlaceStatus, VersionObservation},
        rotation::{Rotation, RotationCause, RotationOrder},
    },
    resource::credential::{Credential, Version, VersionState},
};

/// The version number under which a worker reports an inherited login that it could not disable.
pub const INHERITED_VERSION: u32 = 0;

impl State {
    /// The inherited users of each credential that `command` revokes as a whole.
    pub(crate) fn inherited_users_revoked_by(
        &self,
        command: &CreateRevocation,
    ) -> Vec<(CredentialName, Vec<String>)> {
        if self.level() < Level::THIRD {
            return Vec::new();
        }
        if command.code == ReasonCode::Hold {
            return Vec::new();
        }
        let credentials: Vec<&Credential> = match &command.subject {
            RevocationSubject::Credential(name) => self.credentials().get(name).into_iter().collect(),
            RevocationSubject::Credentials(names) => {
                names.iter().filter_map(|name| self.credentials().get(name)).collect()
            }
            RevocationSubject::Identity(name) => {
                self.credentials().values().filter(|credential| credential.identity == *name).collect()
            }
            RevocationSubject::Version(..) | RevocationSubject::Grant(_) => Vec::new(),
        };
        let users_by_credential =
            credentials.into_iter().map(|row| (row.name.clone(), self.inherited_users(row)));
        users_by_credential.filter(|(_, users)| !users.is_empty()).collect()
    }

    /// The second user, if it could not log in at the adoption and has had no version since. A password that it has now is
    /// not the credential's.
    #[must_use]
    pub fn unclaimed_user<'a>(&self, credential: &'a Credential) -> Option<&'a str> {
        let user = *credential.strategy.usernames().get(1)?;
        let newest_first = self.versions_of(&credential.name).rev();
        let since_last_use = newest_first.take_while(|it| it.principal != user || it.verified.is_none());
        let mut evidence = since_last_use.filter_map(|version| version.evidence.as_ref());
        evidence.any(|known| known.unclaimed_user.as_deref() == Some(user)).then_some(user)
    }

    fn inherited_users(&self, credential: &Credential) -> Vec<String> {
        // Keys and certificates have no user with an earlier password.
        let profile =
            self.targets().get(&credential.target).map(|target| target.profile()).unwrap_or_default();
        if profile.has_key_ring || profile.is_certificate {
            return Vec::new();
        }
        // A released version or a rolled-back candidate says nothing about which password works now.
        let is_relevant = |version: &&Version| {
            version.state != VersionState::Destroyed || version.revoked_revision.is_some()
        };
        let users = credential.strategy.usernames();
        // Values that a target issues have their own names, and a rotation refuses to start while others exist.
        if self
            .versions_of(&credential.name)
            .filter(is_relevant)
            .any(|version| !users.contains(&version.principal.as_str()))
        {
            return Vec::new();
        }
        // Revolve knows a user's password if its newest version is relevant, or an older one is still live.
        let is_known = |user: &str| {
            let mut versions =
                self.versions_of(&credential.name).filter(|version| version.principal == user).rev();
            versions.next().as_ref().is_some_and(is_relevant)
                || versions.any(|version| version.state.is_live())
        };
        let unclaimed = self.unclaimed_user(credential);
        users
            .into_iter()
            .filter(|user| !is_known(user) && unclaimed != Some(*user))
            .map(str::to_owned)
            .collect()
    }

    /// Whether the last version was revoked with the whole credential, which also disabled the inherited users.
    pub(crate) fn was_revoked_entirely(&self, name: &CredentialName) -> bool {
        self.versions_of(name).next_back().is_some_and(|last| {
            let version_only = RevocationSubject::Version(name.clone(), last.number);
            last.revoked_revision.is_some()
                && !self.revocations().values().any(|revocation| revocation.subject == version_only)
        })
    }

    /// Adds a version without a secret for each user, so that the feed and the evidence can refer to what is revoked.
    pub(crate) fn add_inherited_versions(
        &mut self,
        credential: &CredentialName,
        users: &[String],
    ) -> Vec<u32> {
        users.iter().map(|user| self.add_version(credential, user, None)).collect()
    }

    /// Makes the rotation that retires the revoked versions also disable these users.
    pub(crate) fn queue_inherited_users(&mut self, credential: &CredentialName, users: Vec<String>) {
        let id = self.credentials().get(credential).and_then(|row| row.rotation);
        let Some(mut rotation) = id.and_then(|id| self.rotations().get(&id)).cloned() else { return };
        rotation.inherited.extend(users);
        rotation.inherited.sort();
        rotation.inherited.dedup();
        self.write_rotation(rotation);
    }

    /// Disables an inherited user beside a working current version, and closes its sessions. Returns `false` if a rotation
    /// or an application may need the user.
    pub(crate) fn disable_idle_user(&mut self, name: &CredentialName, user: &str) -> bool {
        let Some(credential) = self.credentials().get(name) else { return false };
        if let Some(rotation) = credential.rotation.and_then(|id| self.rotations().get(&id)) {
            return rotation.inherited.iter().any(|it| it == user);
        }
        let may_disable = credential.current.is_some()
            && !self.is_current_refused(credential)
            && !credential.is_admin_of_own_target()
            && self.lost().get(name).is_none()
            && self.inherited_users(credential).iter().any(|it| it == user);
        if !may_disable {
            return false;
        }
        let policy = self.rotation_policy_of(name);
        let id = self.start_rotation(name, RotationCause::Revoked, RotationOrder::RevokeOnly, policy);
        let Some(rotation) = self.rotations().get(&id).cloned() else { return false };
        let inherited = vec![user.to_owned()];
        self.write_rotation(Rotation { from: None, retiring: Vec::new(), inherited, ..rotation });
        true
    }

    /// Raises a finding for each inherited login that a worker could not disable.
    pub(in crate::process) fn raise_inherited_login_findings(
        &mut self,
        rotation: &Rotation,
        observations: &[VersionObservation],
    ) {
        let Some(credential) = self.credentials().get(&rotation.credential).cloned() else { return };
        for observation in observations.iter().filter(|observation| observation.version == INHERITED_VERSION)
        {
            let PlaceObservation { place, note, .. } = observation.observation.truncated();
            let text = note!(InheritedUserLive, place, credential.target, note);
            let object = format!("credential/{}/{place}", credential.name);
            self.record_finding_at(
                &credential.target,
                Some(&credential.identity),
                Kind::EndOutstanding,
                &object,
                text,
            );
        }
    }

    /// Records that the versions without a secret could not be tested.
    pub(in crate::process) fn mark_inherited_untested(&mut self, rotation: &mut Rotation) {
        let users = std::mem::take(&mut rotation.inherited);
        if users.is_empty() {
            return;
        }
        let untested = PlaceObservation {
            note: note!(PasswordUnknown).stored_at(self.level()),
            ..PlaceObservation::new("", PlaceStatus::CannotBeAsked, "")
        };
        self.update_versions(rotation, rotation.retiring.clone(), |version| {
            if version.sealed.is_none() && users.contains(&version.principal) {
                let place = version.principal.clone();
                version.places = vec![PlaceObservation { place, ..untested.clone() }];
            }
        });
    }
}
