//! Rotations that a restore has interrupted. A revocation and its replacement do not wait for the archive, so the original
//! cluster may have published a value, revoked it, and replaced it with one that only applications have now.
//!
//! - A candidate from before the restore is tested again, and is used only if it works. It is never installed again,
//!   because it may have leaked.
//! - No old login is retired while the current version is untested or refused, because applications may be using a lost
//!   value of the same user.
//! - The next rotation takes over that retirement, and does not change that user until applications have switched.

use super::losses::{issues_keys, replacement_object};
use crate::{
    State,
    finding::Kind,
    level::Level,
    name::CredentialName,
    note::note,
    process::{
        JobProcess as _,
        attempt::{Job, Step},
        rotation::{Rotation, RotationOrder, RotationStage, TargetChange},
    },
    resource::{
        credential::{Credential, Strategy, VersionState},
        target::Target,
    },
};

/// Why applications may have a newer value than a credential's current version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacementDoubt {
    /// No test since the confirmation of a restore has been conclusive.
    Untested,
    /// The target refuses the current version.
    Lost,
}

impl State {
    #[must_use]
    pub fn replacement_doubt(&self, name: &CredentialName) -> Option<ReplacementDoubt> {
        if self.level() < Level::SIXTH {
            return None;
        }
        if !self.may_lack_replacements() {
            return None;
        }
        let credential = self.credentials().get(name)?;
        if self.current_login_check(credential)?.is_awaited {
            return Some(ReplacementDoubt::Untested);
        }
        self.has_lost_replacement(credential).then_some(ReplacementDoubt::Lost)
    }

    pub(super) fn has_lost_replacement(&self, credential: &Credential) -> bool {
        self.may_lack_replacements()
            && self.is_current_refused(credential)
            && self.recorded_finding(Kind::SecretLost, &replacement_object(&credential.name)).is_some()
    }

    /// Whether the rotation starts from a version whose successor a restore has lost. It can never return to that version.
    pub(crate) fn replaces_lost_value(&self, rotation: &Rotation) -> bool {
        rotation.follows_lost_value
            || (rotation.published_revision.is_none()
                && self.replacement_doubt(&rotation.credential) == Some(ReplacementDoubt::Lost))
    }

    /// Whether an abort could bring back a value that the original cluster has ended. A rollback installs a refused old value
    /// again if it belongs to the same user as the new one.
    pub(crate) fn may_reinstall_ended_value(&self, rotation: &Rotation) -> bool {
        let name = &rotation.credential;
        let user_of = |number: Option<u32>| Some(&self.versions().get(&(name.clone(), number?))?.principal);
        self.may_lack_replacements()
            && rotation.started.0 <= self.timeline_id()
            && rotation.ring.is_none()
            && self.credentials().get(name).is_some_and(|it| it.strategy.has_overlap())
            && user_of(rotation.from) == user_of(rotation.to)
    }

    /// The user that applications log in as when the rotation prepares its candidate.
    #[must_use]
    pub fn former_user(&self, rotation: &Rotation) -> Option<&str> {
        let name = &rotation.credential;
        let user_of = |number: u32| Some(self.versions().get(&(name.clone(), number))?.principal.as_str());
        if let Some(from) = rotation.from {
            let revived = self.credentials().get(name).and_then(|row| self.revived_user_in_use(row));
            return revived.or_else(|| user_of(from));
        }
        if self.level() < Level::SIXTH {
            return None;
        }
        let lost_user = user_of(self.lost().get(name)?.version)?;
        // A second user that has never had a value may not exist yet.
        let has_other_user = self.versions_of(name).any(|version| version.principal != lost_user);
        has_other_user.then_some(lost_user)
    }

    /// Makes the open rotations test their candidates again. It is called when a restore is confirmed.
    pub(super) fn retest_interrupted_candidates(&mut self) {
        let open = self.credentials().values().filter_map(|it| self.rotations().get(&it.rotation?));
        let interrupted = Vec::from_iter(open.filter(|it| self.has_unpublished_candidate(it)).cloned());
        for mut rotation in interrupted {
            let completed = rotation.completed_stages;
            if completed.contains(RotationStage::Rollback) {
                continue;
            }
            rotation.has_restored_candidate = true;
            // A verified candidate is verified again. One that may have been installed is probed first.
            if rotation.order.next_stage(completed) == RotationStage::Publish {
                rotation.completed_stages = completed.without(RotationStage::Verify);
            } else if !completed.contains(RotationStage::Install) {
                rotation.completed_stages = completed.with(RotationStage::Uncertain);
            }
            if matches!(rotation.stage, RotationStage::Install | RotationStage::Publish) {
                rotation.progress.cancel_attempt();
                rotation.stage = rotation.order.next_stage(rotation.completed_stages);
            }
            self.write_rotation(rotation);
        }
    }

    /// Discards a candidate from before a restore instead of installing it. Returns the stage that the rotation enters.
    pub(crate) fn discard_restored_candidate(&mut self, rotation: &mut Rotation) -> RotationStage {
        let must_discard = !self.is_observing()
            && rotation.has_restored_candidate
            && self.has_unpublished_candidate(rotation);
        if !must_discard {
            return RotationStage::Install;
        }
        let now = self.now();
        let discarded = rotation.to.take();
        self.update_versions(rotation, discarded, |version| {
            (version.state, version.sealed) = (VersionState::Destroyed, None);
            version.revoked.get_or_insert(now);
        });
        let note = note!(CandidateDiscarded);
        self.add_history_entry(rotation, note);
        rotation.completed_stages = rotation.completed_stages.without(RotationStage::Prepare);
        // The original cluster may have issued another key, which a new candidate would not overwrite, so report that.
        let credential = self.credentials().get(&rotation.credential).filter(|it| issues_keys(it)).cloned();
        if let Some(credential) = credential
            && (rotation.target_change != TargetChange::NotYet || rotation.is_urgent())
        {
            self.record_lost_replacement(&credential);
        }
        RotationStage::Prepare
    }

    /// Whether the restore may have lost later changes, and the rotation has an unpublished value that Revolve itself
    /// would write to a target.
    fn has_unpublished_candidate(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let name = &rotation.credential;
        let Some(candidate) = rotation.to.and_then(|to| self.versions().get(&(name.clone(), to))) else {
            return false;
        };
        let is_manual = self.target_of_job(Job::Rotation(rotation.id)).is_some_and(Target::is_manual);
        self.may_lack_replacements()
            && candidate.state == VersionState::Prepared
            && candidate.sealed.is_some()
            && rotation.ring.is_none()
            && !is_manual
    }

    /// Whether this step would end an old login, while applications and stores cannot get the current one. So does a
    /// publication that writes the current one to a store that has missed it, because the store may have a newer one.
    pub(crate) fn awaits_test_of_successor(&self, job: Job, step: Step) -> bool {
        let (Job::Rotation(id), Step::Retire | Step::Publish) = (job, step) else { return false };
        self.rotations().get(&id).is_some_and(|rotation| {
            self.replacement_doubt(&rotation.credential).is_some()
                && (step == Step::Retire || self.is_published_despite_stores(rotation))
                && self.can_postpone_retirement(rotation)
        })
    }

    /// The rotation that keeps its old login until the next one has replaced a lost value.
    pub(crate) fn rotation_kept_for_lost_value(&self, name: &CredentialName) -> Option<&Rotation> {
        let rotation = self.rotations().get(&self.credentials().get(name)?.rotation?)?;
        let next_stage = rotation.order.next_stage(rotation.completed_stages);
        let is_kept = self.replacement_doubt(name) == Some(ReplacementDoubt::Lost)
            && (matches!(next_stage, RotationStage::Drain | RotationStage::Retire)
                || self.is_published_despite_stores(rotation))
            && !rotation.completed_stages.contains(RotationStage::Rollback)
            && self.can_postpone_retirement(rotation);
        is_kept.then_some(rotation)
    }

    /// Whether the retirement can wait, because the old versions are neither revoked nor exposed.
    fn can_postpone_retirement(&self, rotation: &Rotation) -> bool {
        rotation.order != RotationOrder::RevokeOnly
            && !rotation.replaces_exposed_value()
            && !rotation.retiring.is_empty()
            && rotation.retiring.iter().all(|number| self.is_live(&rotation.credential, *number))
    }

    /// Reports that a lost value may still work, if this rotation neither replaces nor retires the password of some user.
    pub(crate) fn report_unretired_lost_value(&mut self, rotation: &Rotation, published: u32) {
        if !rotation.follows_lost_value {
            return;
        }
        let name = &rotation.credential;
        let Some(credential) = self.credentials().get(name) else { return };
        let Strategy::AlternatingUsers { usernames } = &credential.strategy else { return };
        let has_version = |user: &String| {
            let mut numbers = rotation.retiring.iter().chain([&published]);
            numbers
                .any(|it| self.versions().get(&(name.clone(), *it)).is_some_and(|it| it.principal == *user))
        };
        if let Some(user) = usernames.iter().find(|user| !has_version(user)) {
            let text = note!(LostValueMayWork, name, user);
            let owners = self.owners_of(Some(&credential.identity));
            self.record_finding(Kind::SecretLost, replacement_object(name), text, owners);
        }
    }
}
