//! Decides what becomes of a credential's versions after the ledger has been replayed on a backup.

use super::{ReplaySummary, losses::issues_keys};
use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode, Revocation},
    hooks::{self, LeakSubject},
    ledger::LostSecret,
    level::Level,
    name::{CredentialName, RotationId},
    note::note,
    process::{
        attempt::StepProgress,
        rotation::{Rotation, RotationCause, RotationOrder, RotationStage},
    },
    resource::credential::{Version, VersionState},
    table::Table,
};

impl State {
    /// Records a current version without a secret as lost, revokes the versions that no application may need, and starts
    /// a rotation that ends all but the current one.
    pub(super) fn reconcile_restored_credential(
        &mut self,
        credential: &CredentialName,
        summary: &mut ReplaySummary,
    ) {
        let in_overlap = self.version_in_overlap(credential, summary);
        self.abort_open_rotations(credential);
        let now = self.now();
        let current = self.credentials().get(credential).and_then(|credential| credential.current);
        let mut retiring = Vec::new();
        let versions: Vec<Version> = self.versions_of(credential).cloned().collect();
        for version in versions {
            let number = version.number;
            let is_current = current == Some(number) && version.state == VersionState::Active;
            let state = match (version.state, &version.sealed) {
                (VersionState::Destroyed, _) => continue,
                (_, Some(_)) if is_current => continue,
                (VersionState::Tainted, Some(_)) if self.is_key_ring(credential) => continue,
                _ if in_overlap == Some(number) => continue,
                (_, Some(_)) => {
                    retiring.push(number);
                    VersionState::Revoked
                }
                // No refusal can be proved without the secret, so the version counts as destroyed and is reported.
                (_, None) => {
                    let list = if is_current { &mut summary.lost } else { &mut summary.unproven };
                    list.push((credential.clone(), number));
                    VersionState::Destroyed
                }
            };
            let is_lost_in_use = state == VersionState::Destroyed
                && matches!(version.state, VersionState::Active | VersionState::Tainted)
                && self.level() >= Level::SIXTH;
            self.update_version(&(credential.clone(), number), |version| {
                if is_lost_in_use {
                    version.evidence_mut().lost_as = Some(version.state);
                }
                version.state = state;
                version.revoked.get_or_insert(now);
            });
            if is_current {
                self.set_current_version(credential, None);
                let lost = LostSecret { credential: credential.clone(), version: number, since: now };
                self.restore.lost.put(credential.clone(), lost);
            }
        }
        let is_active = |number: u32| {
            let version = self.versions().get(&(credential.clone(), number));
            version.is_some_and(|version| version.state == VersionState::Active)
        };
        if current.is_some_and(|number| !is_active(number)) {
            self.set_current_version(credential, None);
        }
        summary.to_retire.extend(retiring.iter().map(|number| (credential.clone(), *number)));
        let is_exposed = self.credentials().get(credential).is_some_and(|it| hooks::is_exposed(self, it));
        let cause = if is_exposed && in_overlap.is_some() {
            RotationCause::Departure
        } else {
            RotationCause::Revoked
        };
        if self.resume_overlap(credential, cause, &retiring) {
            return;
        }
        // A revoked key must not wait for a person, so the replaced key gets an overlap with the next one instead. With two
        // users, a third password has been overwritten already.
        let has_revoked_key =
            !retiring.is_empty() && self.credentials().get(credential).is_some_and(issues_keys);
        let ends_by_hand = in_overlap.filter(|_| !has_revoked_key);
        retiring.extend(ends_by_hand);
        if let Some((id, number)) = self.restart_retirement(credential, retiring).zip(ends_by_hand) {
            self.stop_before_retirement(id, number);
        }
    }

    /// Writes a version from the ledger. If an earlier restore has written it off, this one has to decide again.
    pub(super) fn replay_version(&mut self, mut version: Version) {
        let known = self.versions().get(&(version.credential.clone(), version.number));
        version.sealed = known.and_then(|it| it.sealed.clone()).filter(|_| !version.is_destroyed());
        let is_written_off = version.is_destroyed() && known.is_none_or(|it| it.state.is_live());
        if is_written_off && let Some(state) = version.lost_as() {
            (version.state, version.revoked) = (state, None);
        }
        self.write_version(version);
    }

    /// Applies a revocation from the ledger to the versions that it left out because an earlier restore had written them off.
    pub(super) fn revoke_recalled_versions(&mut self, revocation: &Revocation) {
        if revocation.code == ReasonCode::Hold || self.revocations().contains(&revocation.id) {
            return;
        }
        for (name, numbers) in self.live_versions(&revocation.subject).unwrap_or_default() {
            for number in numbers {
                let key = (name.clone(), number);
                if self.versions().get(&key).is_some_and(|it| it.lost_as().is_some()) {
                    self.update_version(&key, |version| version.state = VersionState::Revoked);
                }
            }
        }
    }

    /// Makes a version current again that only an earlier restore has taken out of use.
    pub(super) fn recall_lost_current_version(&mut self, name: &CredentialName) {
        let is_recalled = |it: &&Version| it.state == VersionState::Active && it.lost_as().is_some();
        let has_none = self.credentials().get(name).is_some_and(|it| it.current.is_none());
        if !has_none {
            return;
        }
        let newest = self.versions_of(name).rfind(|it| it.state != VersionState::Prepared);
        let restored = || self.versions_of(name).rfind(is_recalled).filter(|it| self.was_last_restored(it));
        if let Some(number) = newest.filter(is_recalled).or_else(restored).map(|it| it.number) {
            self.set_current_version(name, Some(number));
        }
    }

    /// Whether the credential's last publication was an abort that returned to this version.
    fn was_last_restored(&self, version: &Version) -> bool {
        let mut publications = self.events().values().filter_map(|event| match (&event.about, event.kind) {
            (
                EventSubject::Version { credential, version: number },
                EventKind::CredentialRotated | EventKind::CredentialRestored,
            ) if *credential == version.credential => Some((event.kind, *number)),
            _ => None,
        });
        self.level() >= Level::SIXTH
            && publications.next_back() == Some((EventKind::CredentialRestored, version.number))
    }

    /// Takes the current version's secret from the backup if an earlier restore has written it off. Any other lost version
    /// stays without its secret, because retiring it could disable a user that has a newer password by now.
    pub(super) fn recover_current_secret(
        &mut self,
        name: &CredentialName,
        saved: &Table<Version>,
        summary: &ReplaySummary,
    ) {
        let Some(number) = self.credentials().get(name).and_then(|it| it.current) else { return };
        let key = (name.clone(), number);
        let (Some(version), Some(saved)) = (self.versions().get(&key), saved.get(&key)) else { return };
        let is_written_off =
            version.state == VersionState::Active && version.sealed.is_none() && version.lost_as().is_some();
        let is_leaked = summary.leaks.contains(&LeakSubject::Version(name.clone(), number).to_string());
        if is_written_off && version.created == saved.created && !is_leaked {
            self.update_version(&key, |it| it.sealed.clone_from(&saved.sealed));
        }
    }

    /// The version that the current one has replaced, if it has to keep working until its users have switched.
    fn version_in_overlap(&self, name: &CredentialName, summary: &ReplaySummary) -> Option<u32> {
        if self.level() < Level::SIXTH || self.is_key_ring(name) {
            return None;
        }
        let credential = self.credentials().get(name).filter(|it| it.strategy.has_overlap())?;
        let current = self.versions().get(&(name.clone(), credential.current?))?;
        let known = self.versions_of(name).filter(|it| it.sealed.is_some() && it.number != current.number);
        let replaced = known.filter(|it| it.state == VersionState::Tainted).map(|it| it.number).max()?;
        // A leak may have asked for no overlap. A departure never does.
        let is_leaked = summary.leaks.contains(&LeakSubject::Version(name.clone(), replaced).to_string())
            || (self.open_rotation_of(name).is_some_and(Rotation::replaces_exposed_value)
                && !hooks::is_exposed(self, credential));
        (current.state == VersionState::Active && !is_leaked).then_some(replaced)
    }

    /// Aborts the rotations that were in progress in the backup. They have since advanced or been reversed.
    fn abort_open_rotations(&mut self, credential: &CredentialName) {
        let open: Vec<_> = self
            .rotations()
            .values()
            .filter(|rotation| rotation.credential == *credential && !rotation.stage.is_terminal())
            .cloned()
            .collect();
        for mut rotation in open {
            self.add_history_entry(&mut rotation, note!(EndedByRestore));
            (rotation.stage, rotation.ended) = (RotationStage::Aborted, Some(self.now()));
            rotation.progress = StepProgress::default();
            (rotation.job_wait_until, rotation.deferred_until) = (None, None);
            self.write_restored_rotation(rotation);
        }
        self.detach_rotations(credential, |_| true);
    }

    fn restart_retirement(&mut self, credential: &CredentialName, retiring: Vec<u32>) -> Option<RotationId> {
        if retiring.is_empty() {
            return None;
        }
        let stored = self.credentials().get(credential)?;
        let needs_replacement =
            |number: &u32| self.revocation_reason_of(credential, *number).needs_replacement();
        let needs_new_version = stored.current.is_none()
            && !self.is_withdrawn(credential)
            && (self.lost().contains(credential) || retiring.iter().any(needs_replacement));
        let order = if needs_new_version { RotationOrder::RevokeFirst } else { RotationOrder::RevokeOnly };
        let policy = self.rotation_policy_of(credential);
        let id = self.start_rotation(credential, RotationCause::Revoked, order, policy);
        if let Some(rotation) = self.rotations().get(&id).cloned() {
            let is_started_by_restore = self.level() >= Level::SIXTH;
            self.write_restored_rotation(Rotation { retiring, is_started_by_restore, ..rotation });
        }
        Some(id)
    }

    /// The reason in the event that announced the revocation, or `Superseded` if the feed has no such event.
    fn revocation_reason_of(&self, credential: &CredentialName, version: u32) -> ReasonCode {
        let revoked_revision =
            self.versions().get(&(credential.clone(), version)).and_then(|version| version.revoked_revision);
        revoked_revision
            .and_then(|revision| self.events().get(&revision))
            .map_or(ReasonCode::Superseded, |event| event.reason)
    }
}
