//! Applies a completed rotation stage to the credential's versions, and appends the resulting events.

use crate::{
    State,
    feed::event::{EventKind, EventSubject, ReasonCode},
    hooks::{self, CoreEvent},
    level::Level,
    process::{
        attempt::{Job, PlaceStatus, StepOutcome},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::{
        credential::{Credential, Version, VersionState},
        target::Target,
    },
};

impl State {
    pub(super) fn apply_stage_effects(&mut self, rotation: &mut Rotation, stage: RotationStage) {
        let now = self.now();
        match stage {
            RotationStage::Verify => {
                self.update_versions(rotation, rotation.to, |version| version.verified = Some(now))
            }
            RotationStage::Publish => {
                self.announce_to_store_readers(rotation);
                self.publish_candidate(rotation);
            }
            RotationStage::Retire => {
                self.record_retirement(rotation);
                self.update_versions(rotation, rotation.retiring.clone(), |version| {
                    version.state = version.state.max(VersionState::Revoked);
                    version.revoked.get_or_insert(now);
                });
                self.announce_dropped_keys(rotation, &rotation.retiring);
                self.announce_retired_versions(rotation);
            }
            RotationStage::ProveRefused => {
                self.mark_inherited_untested(rotation);
                self.destroy_retired_versions(rotation);
                self.schedule_pending_retirements(rotation);
            }
            RotationStage::Rollback => {
                self.report_removed_stores(rotation);
                if rotation.reverting.is_some() {
                    self.start_reverse_overlap(rotation);
                } else {
                    self.roll_back_versions(rotation);
                }
            }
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

    /// Whether a revocation has left applications without a value that works, so that its replacement must not wait for a
    /// store. An older version may still be live, but Revolve does not serve it again, and with one user it is overwritten.
    #[must_use]
    pub fn has_no_working_value(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        let open = self.open_rotation_of(&rotation.credential);
        if !self.keeps_evidence() || open.is_none_or(|it| it.order != RotationOrder::RevokeFirst) {
            return false;
        }
        self.version_in_use(rotation).is_none()
            || credential.current.is_none()
            || self.is_published_despite_stores(rotation)
            || self.may_have_stored_revoked_candidate(credential, rotation)
    }

    /// Whether a publication that did not finish may have left a candidate in the healthy stores that is now revoked.
    fn may_have_stored_revoked_candidate(&self, credential: &Credential, rotation: &Rotation) -> bool {
        let is_revoked_candidate = |version: &Version| {
            Some(version.number) > rotation.from
                && version.created >= rotation.started
                && version.verified.is_some()
                && !version.state.is_live()
        };
        // Applications that work with the old version would lose it to a replacement that they cannot get or use yet.
        let was_rolled_back = rotation.history.iter().any(|entry| entry.stage == RotationStage::Rollback);
        let needs_every_store = self.has_proxy_reading_store(credential)
            || (was_rolled_back && !credential.strategy.has_overlap());
        !rotation.publishes_to.is_empty()
            && rotation.ring.is_none()
            && !needs_every_store
            && self.versions_of(&credential.name).any(is_revoked_candidate)
    }

    /// Without an overlap, installing the new password may have ended the old one. So from feature level 6 on, consumers
    /// and healthy stores do not wait for a store that fails. They do wait behind a proxy that may read that store, because
    /// it would refuse the new password while its pooled connections still serve the old one.
    #[must_use]
    pub fn must_publish_despite_stores(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        !credential.strategy.has_overlap()
            && !credential.stores.is_empty()
            && (rotation.from.is_some() || self.lost().contains(&credential.name))
            && rotation.ring.is_none()
            && !self.has_proxy_reading_store(credential)
    }

    fn has_proxy_reading_store(&self, credential: &Credential) -> bool {
        self.targets().get(&credential.target).is_some_and(Target::has_proxy_reading_store)
    }

    /// A consumer that reads a store may have acknowledged an early publication while that store had the old password.
    /// From feature level 6 on, the candidate is announced again once every store has it, unless it is on hold, whose end
    /// announces it.
    fn announce_to_store_readers(&mut self, rotation: &mut Rotation) {
        let Some(to) = rotation.to else { return };
        if self.level() < Level::SIXTH
            || rotation.publishes_to.is_empty()
            || rotation.ring.is_some()
            || !self.is_candidate_published(rotation)
            || self.is_held(&rotation.credential, to)
        {
            return;
        }
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version: to };
        let (kind, ack_within) = (EventKind::CredentialRotated, rotation.policy.ack_within);
        rotation.published_revision =
            self.append_event(kind, subject, ReasonCode::Superseded, None, ack_within);
        rotation.switch = None;
    }

    /// From feature level 5 on, the cluster serves the replacement of a value that is revoked or about to expire while a
    /// store is still retried. See also [`Self::must_publish_despite_stores`].
    pub(super) fn publish_despite_stores(&mut self, rotation: &mut Rotation) {
        if !self.keeps_evidence() {
            return;
        }
        let current = self.credentials().get(&rotation.credential).and_then(|row| row.current);
        let current = current.and_then(|number| self.versions().get(&(rotation.credential.clone(), number)));
        let is_replacement = if self.level() < Level::SIXTH {
            current.is_none() && rotation.order == RotationOrder::RevokeFirst
        } else {
            self.has_no_working_value(rotation)
        };
        let is_expiring = current.is_some_and(|version| version.is_about_to_expire(self.now()));
        if is_replacement || is_expiring || self.must_publish_despite_stores(rotation) {
            self.publish_candidate(rotation);
        }
    }

    /// A rollback reaches the stores only once the old version works again, which with one user has ended the new one. So
    /// from feature level 6 on, consumers get the old version while a store is still retried. The end of the rollback
    /// announces it again, for the consumers that read that store.
    pub(super) fn roll_back_despite_stores(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let is_target_restored = rotation.stage == RotationStage::Rollback
            && rotation.ring.is_none()
            && rotation.completed_stages.contains(RotationStage::Install)
            && matches!(outcome, StepOutcome::Failed { failure, .. } if failure.is_at_store);
        // With a reverse overlap, the new version keeps working.
        if self.level() < Level::SIXTH
            || !is_target_restored
            || rotation.reverting.is_some()
            || !self.is_candidate_published(rotation)
        {
            return;
        }
        let Some(previous) = self.version_in_use(rotation) else { return };
        self.update_versions(rotation, rotation.to, |version| version.state = VersionState::Tainted);
        self.update_versions(rotation, Some(previous), |version| version.state = VersionState::Active);
        self.set_current_version(&rotation.credential, Some(previous));
        // If the rollback is given up, the candidate has to be published again before the old version may end.
        rotation.completed_stages = rotation.completed_stages.without(RotationStage::Publish);
        let subject = EventSubject::Version { credential: rotation.credential.clone(), version: previous };
        let (kind, ack_within) = (EventKind::CredentialRestored, rotation.policy.ack_within);
        self.append_event(kind, subject, ReasonCode::Unspecified, None, ack_within);
    }

    /// Whether the candidate is current, although the rotation still has to write it to a store.
    pub(crate) fn is_published_despite_stores(&self, rotation: &Rotation) -> bool {
        let current = self.credentials().get(&rotation.credential).and_then(|it| it.current);
        rotation.stage == RotationStage::Publish && current.is_some() && current == rotation.to
    }

    /// Whether the candidate is current and announced already, as it is after [`Self::publish_despite_stores`].
    fn is_candidate_published(&self, rotation: &Rotation) -> bool {
        if !self.keeps_evidence() {
            return false;
        }
        rotation.published_revision.is_some()
            && self.credentials().get(&rotation.credential).is_some_and(|row| row.current == rotation.to)
    }

    fn publish_candidate(&mut self, rotation: &mut Rotation) {
        let Some(to) = rotation.to else { return };
        if self.is_candidate_published(rotation) {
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
        // The recorded rights move to the new version, because old versions are pruned.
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

    /// A retired version has left the feed's snapshot. From feature level 6 on, its event does not wait for the proof,
    /// which is pending for as long as a server is down.
    fn announce_retired_versions(&mut self, rotation: &Rotation) {
        if self.level() < Level::SIXTH {
            return;
        }
        for &number in &rotation.retiring {
            let key = (rotation.credential.clone(), number);
            if self.versions().get(&key).is_some_and(|it| !it.is_destroyed() && it.revoked_revision.is_none())
            {
                let subject = EventSubject::Version { credential: key.0.clone(), version: number };
                let (kind, ack_within) = (EventKind::CredentialRevoked, rotation.policy.ack_within);
                let revision = self.append_event(kind, subject, ReasonCode::Superseded, None, ack_within);
                self.update_version(&key, |version| version.revoked_revision = revision);
            }
        }
    }

    /// Destroys the old versions, except those that still have to be retired or tested at some place.
    fn destroy_retired_versions(&mut self, rotation: &Rotation) {
        if !self.keeps_evidence() {
            return self.destroy_retired_versions_below_level_5(rotation);
        }
        for &number in &rotation.retiring {
            let Some(version) = self.versions().get(&(rotation.credential.clone(), number)) else { continue };
            // Only check URLs can show that a key is refused, and a version without a value cannot be tried.
            let needs_place = rotation.ring.is_some() || version.sealed.is_none();
            if !version.needs_cleanup() && !version.is_destroyed() {
                self.destroy_retired_version(rotation, number, needs_place);
            }
        }
    }

    /// Erases a version's secret and notifies consumers. With `needs_place`, a refusal needs at least one tested place.
    pub(super) fn destroy_retired_version(&mut self, rotation: &Rotation, number: u32, needs_place: bool) {
        let (key, now) = ((rotation.credential.clone(), number), self.now());
        // A person's confirmation does not count as proof.
        let is_probed =
            self.target_of_job(Job::Rotation(rotation.id)).is_none_or(|target| !target.is_manual());
        let is_announced = self.versions().get(&key).is_none_or(|version| version.revoked_revision.is_some());
        let revision = if is_announced {
            None
        } else {
            let subject = EventSubject::Version { credential: key.0.clone(), version: number };
            let ack_within = rotation.policy.ack_within;
            self.append_event(EventKind::CredentialRevoked, subject, ReasonCode::Superseded, None, ack_within)
        };
        let was_exposed = self.level() >= Level::SIXTH && rotation.replaces_exposed_value();
        self.update_version(&key, |version| {
            (version.state, version.sealed) = (VersionState::Destroyed, None);
            if was_exposed {
                version.evidence_mut().was_exposed = true;
            }
            if let Some(evidence) = &mut version.evidence {
                evidence.accepted.clear();
            }
            let is_proven = (!needs_place || !version.places.is_empty())
                && version.places.iter().all(|place| place.found == PlaceStatus::Refused);
            version.refused = (is_probed && is_proven).then_some(now);
            version.revoked_revision = version.revoked_revision.or(revision);
        });
    }

    /// Destroys the candidate of a rollback, unless a further test of it is due.
    fn end_aborted_candidate(&mut self, rotation: &Rotation) {
        if !self.keeps_evidence() {
            return self.end_aborted_candidate_below_level_5(rotation);
        }
        let now = self.now();
        self.update_versions(rotation, rotation.to, |version| {
            let is_tested = !version.places.is_empty() && !version.is_destroyed();
            version.state = VersionState::Revoked;
            version.revoked.get_or_insert(now);
            let is_pending = is_tested && version.needs_cleanup();
            if rotation.published_revision.is_some() || is_pending {
                version.evidence_mut().retired = Some(now);
            }
            if !is_pending {
                (version.state, version.sealed) = (VersionState::Destroyed, None);
                if is_tested && version.places.iter().all(|place| place.found == PlaceStatus::Refused) {
                    version.refused = Some(now);
                }
            }
        });
    }

    /// Restores the old version in the model after the target and the stores were rolled back. Notifies consumers if
    /// the new version had been published.
    fn roll_back_versions(&mut self, rotation: &mut Rotation) {
        self.end_aborted_candidate(rotation);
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
        if rotation.published_revision.is_some() {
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
