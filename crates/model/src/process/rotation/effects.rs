//! Applies a completed rotation stage to the credential's versions, and appends the resulting events.

use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode},
    hooks::{self, CoreEvent},
    process::{
        attempt::{Job, PlaceStatus},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::credential::{Version, VersionState},
};

impl State {
    pub(super) fn apply_stage_effects(&mut self, rotation: &mut Rotation, stage: RotationStage) {
        let now = self.now();
        match stage {
            RotationStage::Verify => {
                self.update_versions(rotation, rotation.to, |version| version.verified = Some(now))
            }
            RotationStage::Publish => self.publish_candidate(rotation),
            RotationStage::Retire => {
                self.record_retirement(rotation);
                self.update_versions(rotation, rotation.retiring.clone(), |version| {
                    version.state = version.state.max(VersionState::Revoked);
                    version.revoked.get_or_insert(now);
                });
                self.announce_dropped_keys(rotation, &rotation.retiring);
            }
            RotationStage::ProveRefused => {
                self.mark_inherited_untested(rotation);
                self.destroy_retired_versions(rotation);
                self.schedule_pending_retirements(rotation);
            }
            RotationStage::Rollback if rotation.reverting.is_some() => self.start_reverse_overlap(rotation),
            RotationStage::Rollback => self.roll_back_versions(rotation),
            RotationStage::Prepare
            | RotationStage::Install
            | RotationStage::Uncertain
            | RotationStage::Distribute
            | RotationStage::Drain
            | RotationStage::Sever
            | RotationStage::Quarantined
            | RotationStage::Settled
            | RotationStage::Aborted => {}
        }
    }

    /// From feature level 5 on, the cluster serves the replacement of a value that is revoked or about to expire while a
    /// store is still retried.
    pub(super) fn publish_despite_stores(&mut self, rotation: &mut Rotation) {
        let current = self.credentials().get(&rotation.credential).and_then(|row| row.current);
        let is_urgent =
            match current.and_then(|number| self.versions().get(&(rotation.credential.clone(), number))) {
                Some(version) => version.is_about_to_expire(self.now()),
                None => rotation.order == RotationOrder::RevokeFirst,
            };
        if self.keeps_evidence() && is_urgent {
            self.publish_candidate(rotation);
        }
    }

    fn publish_candidate(&mut self, rotation: &mut Rotation) {
        let Some(to) = rotation.to else { return };
        let is_current =
            self.credentials().get(&rotation.credential).is_some_and(|row| row.current == Some(to));
        if is_current && self.keeps_evidence() && rotation.published_revision.is_some() {
            return;
        }
        self.close_repaired_revival(&rotation.credential, to);
        self.interrupt_jobs(rotation);
        rotation.switch = None;
        self.update_versions(rotation, Some(to), |version| version.state = VersionState::Active);
        self.update_versions(rotation, rotation.from, |version| {
            if version.state == VersionState::Active {
                version.state = VersionState::Tainted;
            }
        });
        self.set_current_version(&rotation.credential, Some(to));
        hooks::announce(self, CoreEvent::VersionPublished(rotation, to));
        // The record moves on, because old versions are pruned.
        if let Some(rights) = self.recorded_rights(&rotation.credential).cloned() {
            self.record_rights(&rotation.credential, to, &rights);
        }
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version: to };
        let ack_within = rotation.policy.ack_within;
        rotation.published_revision = self.append_event(
            EventKind::CredentialRotated,
            subject,
            ReasonCode::Superseded,
            None,
            ack_within,
        );
        self.reissue_certificates(rotation);
    }

    /// Erases the secrets of the old versions and notifies consumers, once no further test of them is due.
    fn destroy_retired_versions(&mut self, rotation: &Rotation) {
        let (now, keeps_evidence) = (self.now(), self.keeps_evidence());
        // A person's confirmation does not count as proof.
        let is_probed =
            self.target_of_job(Job::Rotation(rotation.id)).is_none_or(|target| !target.is_manual());
        for number in &rotation.retiring {
            let key = (rotation.credential.clone(), *number);
            if self
                .versions()
                .get(&key)
                .is_some_and(|row| row.needs_cleanup() || keeps_evidence && row.is_destroyed())
            {
                continue;
            }
            let is_announced =
                self.versions().get(&key).is_none_or(|version| version.revoked_revision.is_some());
            let revision = if is_announced {
                None
            } else {
                let subject = EventSubject::Version { credential: key.0.clone(), version: *number };
                let ack_within = rotation.policy.ack_within;
                self.append_event(
                    EventKind::CredentialRevoked,
                    subject,
                    ReasonCode::Superseded,
                    None,
                    ack_within,
                )
            };
            self.update_version(&key, |version| {
                version.state = VersionState::Destroyed;
                // Only check URLs can show that a key is refused, and a version without a value cannot be tried.
                let needs_place = rotation.ring.is_some() || keeps_evidence && version.sealed.is_none();
                version.sealed = None;
                if let Some(evidence) = &mut version.evidence {
                    evidence.accepted.clear();
                }
                let is_proven = (!needs_place || !version.places.is_empty())
                    && version.places.iter().all(|place| place.found == PlaceStatus::Refused);
                version.refused = (is_probed && is_proven).then_some(now);
                version.revoked_revision = version.revoked_revision.or(revision);
            });
        }
    }

    /// Restores the old version in the model after the target and the stores were rolled back. Notifies consumers if
    /// the new version had been published.
    fn roll_back_versions(&mut self, rotation: &mut Rotation) {
        let (now, keeps_evidence) = (self.now(), self.keeps_evidence());
        let was_published = rotation.published_revision.is_some();
        self.update_versions(rotation, rotation.to, |version| {
            let is_tested = keeps_evidence && !version.places.is_empty() && !version.is_destroyed();
            version.state = VersionState::Revoked;
            version.revoked.get_or_insert(now);
            let is_pending = is_tested && version.needs_cleanup();
            if keeps_evidence && was_published || is_pending {
                version.evidence_mut().retired = Some(now);
            }
            if !is_pending {
                (version.state, version.sealed) = (VersionState::Destroyed, None);
                if is_tested && version.places.iter().all(|place| place.found == PlaceStatus::Refused) {
                    version.refused = Some(now);
                }
            }
        });
        self.schedule_pending_retirements(&Rotation {
            retiring: Vec::from_iter(rotation.to),
            ..rotation.clone()
        });
        self.update_versions(rotation, rotation.from, |version| {
            if version.state == VersionState::Tainted {
                version.state = VersionState::Active;
            }
        });
        self.announce_dropped_keys(rotation, rotation.staged_version().as_slice());
        if was_published {
            self.set_current_version(&rotation.credential, rotation.from);
            let ack_within = rotation.policy.ack_within;
            let subject =
                |version: u32| EventSubject::Version { credential: rotation.credential.clone(), version };
            if let Some(to) = rotation.to {
                let announced_at = self.append_event(
                    EventKind::CredentialRevoked,
                    subject(to),
                    ReasonCode::Superseded,
                    None,
                    ack_within,
                );
                self.update_versions(rotation, Some(to), |version| version.revoked_revision = announced_at);
            }
            if let Some(from) = rotation.from {
                self.append_event(
                    EventKind::CredentialRestored,
                    subject(from),
                    ReasonCode::Unspecified,
                    None,
                    ack_within,
                );
            }
        }
    }

    pub(crate) fn update_versions(
        &mut self,
        rotation: &Rotation,
        numbers: impl IntoIterator<Item = u32>,
        mut change: impl FnMut(&mut Version),
    ) {
        for number in numbers {
            self.update_version(&(rotation.credential.clone(), number), &mut change);
        }
    }
}
