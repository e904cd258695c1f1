//! The overlap: how long the old version stays valid alongside the new one, and what ends that period.
//!
//! - The overlap does not end before its minimum has passed, or while a consumer job still needs it.
//! - It ends early once every required consumer has acknowledged. From feature level 3 on, the target is first watched
//!   for use of the old version. A version that was seen in use must then stay idle for the quiet period.
//! - From level 2 on, it normally runs its full length if there is no required consumer. The next rotation may
//!   [take over](super::takeover) such an overlap. From level 5 on, the overlap of an abort also runs
//!   its full length if a gate or a store's reader may be using the aborted version without having acknowledged it.
//! - From level 6 on, it also runs its full length while [a lost instance](crate::feed::lost_instance) or
//!   [an unnamed replica](crate::feed::unnamed_streams) may use the old version, unless that version is
//!   [exposed](super::exposed_value). A rotation that has no deadline, as of a key ring or a served certificate, waits for
//!   them for `overlapMax`. The same applies to [a late consumer](super::late_consumers).
//! - From level 6 on, consumers that read from Revolve do not represent the readers of a store. Those get the full
//!   overlap, or the schedule's `overlapMin` if it has one.
//! - If it expires with a consumer missing or the old version in use, the policy decides: retire, hold or abort.
//! - `retire` becomes `hold` if the rollout has halted, or if the first use of the new version is still awaited.
//! - `abort` becomes `hold` if the rotation was already aborted, or if the old version cannot be served.
//! - From level 6 on, the modules `watch` and `stores` protect applications that are not registered as consumers.
//!   An abort protects them in the same way, and the next rotation first lets the readers of a store refresh their caches.

use crate::{
    State, caps,
    feed::rollout::HaltCause,
    level::Level,
    name::{CredentialName, RotationId},
    note::{Note, note},
    process::rotation::{DeliveryCheck, Rotation, RotationEvent, RotationStage, transition},
    resource::{consumer::Consumer, credential::Credential, schedule::OverlapEndAction},
    time::{Span, Time},
};

impl State {
    pub(crate) fn overlap_min_of(&self, credential: &CredentialName) -> Span {
        let schedule = self.index.schedule_of(credential).and_then(|name| self.schedules().get(name));
        schedule.map_or(Span(0), |schedule| schedule.settings.overlap_min)
    }

    /// How long an old version that was seen in use must be idle before it is retired. If the schedule does not declare
    /// this, it is at most a quarter of a timed overlap.
    #[must_use]
    pub fn quiet_period_of(&self, rotation: &Rotation) -> Span {
        let declared = self.schedule_of(&rotation.credential).map(|schedule| schedule.settings.overlap_quiet);
        declared.filter(|quiet| *quiet > Span(0)).unwrap_or_else(|| {
            let is_timed = rotation.watch.is_active && self.is_timed_overlap(rotation);
            if is_timed {
                caps::OVERLAP_QUIET.min(Span(rotation.policy.overlap_max.0 / 4))
            } else {
                caps::OVERLAP_QUIET
            }
        })
    }

    /// How much longer the old version must stay idle; zero if it was never seen in use.
    pub(super) fn quiet_remaining(&self, rotation: &Rotation) -> Span {
        let quiet = self.quiet_period_of(rotation);
        let resumed_at = rotation.watch.resumed_at.unwrap_or_default();
        rotation.last_used.map_or(Span(0), |used_at| used_at.max(resumed_at).plus(quiet).since(self.now()))
    }

    /// The pause before the target is watched again, after it has shown no use of the old version.
    pub(super) fn watch_pause(&self, rotation: &Rotation) -> Span {
        if self.awaits_first_use(rotation) {
            return self.first_use_pause(rotation);
        }
        self.quiet_remaining(rotation).min(caps::WATCH_INTERVAL)
    }

    fn all_acknowledged_note(&self, rotation: &Rotation) -> Note {
        if !self.keeps_evidence() {
            return note!(AllMoved);
        }
        if rotation.is_reverted() && self.required_consumers_of(rotation).next().is_none() {
            return note!(AbortedVersionUnused);
        }
        let silent = self.consumers_without_acknowledgement(rotation);
        let summary = if silent.is_empty() {
            note!(AllAcknowledged)
        } else {
            note!(NotAllAcknowledged, silent.join(", "))
        };
        Note::list([summary].into_iter().chain(rotation.acknowledgement_notes()))
    }

    /// The required consumers that have not acknowledged, including those that are waived, late or not awaited by an abort.
    fn consumers_without_acknowledgement(&self, rotation: &Rotation) -> Vec<String> {
        if self.level() < Level::SIXTH {
            return Vec::new();
        }
        let announced = rotation.published_revision.zip(self.credentials().get(&rotation.credential));
        let Some((revision, credential)) = announced else { return Vec::new() };
        let silent = self.consumers().values().filter(|it| {
            it.required
                && it.subscription.covers_credential(&credential.name, &credential.target)
                && (it.came_after(revision) || !it.enforced.contains(revision))
        });
        silent.map(|it| it.name.to_string()).collect()
    }

    /// A note for each kind of replica that may use the old version although its consumer has acknowledged.
    pub(super) fn unknown_replica_notes(&self, rotation: &Rotation) -> Vec<Note> {
        let (lost, unnamed) =
            (self.lost_instances_of(rotation), self.consumers_with_unnamed_replicas(rotation));
        let mut notes = Vec::new();
        if !lost.is_empty() {
            notes.push(note!(InstancesLost, lost.join(", ")));
        }
        if !unnamed.is_empty() {
            notes.push(note!(ReplicasUnnamed, unnamed.join(", ")));
        }
        notes
    }

    /// Whether a replica may use the old version although no acknowledgement is missing.
    fn has_unknown_replicas(&self, rotation: &Rotation) -> bool {
        !self.unknown_replica_notes(rotation).is_empty() || !self.late_consumers_of(rotation).is_empty()
    }

    /// Whether an application may use the old version although it is not awaited. That delays only a routine rotation.
    pub(super) fn has_unawaited_users(&self, rotation: &Rotation) -> bool {
        self.has_unknown_replicas(rotation) || self.removal_grace_of(rotation).is_some()
    }

    /// Until when a rotation without a deadline waits for unknown replicas or a removed consumer. `None` if it does not, or
    /// no longer does.
    #[must_use]
    pub fn unknown_replica_deadline(&self, rotation: &Rotation) -> Option<Time> {
        let began = if rotation.stage == RotationStage::Distribute {
            rotation.ring.as_ref()?.staged_at?
        } else if rotation.stage == RotationStage::Drain {
            let announcement = self.events().get(&rotation.published_revision?);
            announcement.map_or_else(|| rotation.stage_entered_at(), |event| event.at)
        } else {
            return None;
        };
        let full_overlap =
            self.has_unknown_replicas(rotation).then(|| began.plus(rotation.policy.overlap_max));
        let deadline = full_overlap.max(self.removal_grace_of(rotation))?;
        let must_wait = deadline > self.now()
            && !rotation.replaces_exposed_value()
            && rotation.retiring.iter().any(|number| self.is_live(&rotation.credential, *number));
        must_wait.then_some(deadline)
    }

    /// A served certificate has a deadline only while it waits for unknown replicas. The deadline is removed when it is
    /// reached, so that it is still the handshakes that end the overlap.
    fn update_certificate_deadline(&mut self, id: RotationId) {
        if self.level() < Level::SIXTH {
            return;
        }
        let is_served =
            |it: &&Rotation| it.stage == RotationStage::Drain && self.has_served_certificate(&it.credential);
        let Some(rotation) = self.rotations().get(&id).filter(is_served) else { return };
        let drain_until = self.unknown_replica_deadline(rotation);
        if drain_until != rotation.drain_until {
            let rotation = Rotation { drain_until, ..rotation.clone() };
            self.write_rotation(rotation);
        }
    }

    pub(super) fn add_unknown_replicas(&self, rotation: &Rotation, note: Note) -> Note {
        let mut unknown = self.unknown_replica_notes(rotation);
        let nameless = self.consumers_acknowledged_without_name(rotation);
        if !nameless.is_empty() {
            unknown.push(note!(AcknowledgedWithoutName, nameless.join(", ")));
        }
        if unknown.is_empty() { note } else { Note::list([note].into_iter().chain(unknown)) }
    }

    /// What happens at `overlapMax`. The declared action becomes `Hold` where it could lock applications out, or would
    /// abort a rotation for the second time.
    pub(crate) fn overlap_end_of(&self, rotation: &Rotation) -> OverlapEndAction {
        if self.must_end_at_deadline(rotation) {
            return OverlapEndAction::Retire;
        }
        let is_halted = || {
            self.halting_instances(rotation, self.now()).iter().any(|it| it.cause != HaltCause::Disconnected)
                || self.keeps_optional_instances_waiting(rotation)
        };
        match rotation.policy.on_overlap_end {
            OverlapEndAction::Retire if is_halted() || self.awaits_first_use(rotation) => {
                OverlapEndAction::Hold
            }
            OverlapEndAction::Abort if rotation.is_reverted() || self.why_no_return(rotation).is_some() => {
                OverlapEndAction::Hold
            }
            declared @ (OverlapEndAction::Retire | OverlapEndAction::Hold | OverlapEndAction::Abort) => {
                declared
            }
        }
    }

    /// An exposed value must not stay valid merely because someone keeps using it. Only a required consumer that has not
    /// switched leaves the decision to the policy.
    fn must_end_at_deadline(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.replaces_exposed_value()
            && (self.is_timed_overlap(rotation) || self.awaited_consumers(rotation).next().is_none())
    }

    /// Advances a rotation that waits for consumers, if it can.
    pub(crate) fn check_drain(&mut self, id: RotationId) {
        if self.rotations().get(&id).is_some_and(|rotation| rotation.ring.is_some()) {
            self.check_ring_wait(id);
        } else {
            self.check_overlap(id);
        }
    }

    /// Ends the drain when all required consumers have acknowledged or the overlap has expired, unless a consumer job
    /// still needs it.
    fn check_overlap(&mut self, id: RotationId) {
        self.expire_removal_grace(id);
        if self.roll_back_if_failing(id) || self.track_repeated_failures(id) {
            return;
        }
        self.start_replica_search(id);
        let is_suspended = self.suspend_overlap_if_held(id);
        if !is_suspended {
            self.update_certificate_deadline(id);
        }
        // Each of these calls may update the rotation, and returns whether the overlap has to go on.
        if self.update_job_wait(id)
            || is_suspended
            || self.rotations().get(&id).is_some_and(|rotation| self.awaits_withheld_value(rotation))
            || self.extend_overlap_for_gates(id)
            || self.update_watch(id)
        {
            return;
        }
        let Some(rotation) =
            self.rotations().get(&id).filter(|rotation| rotation.stage == RotationStage::Drain)
        else {
            return;
        };
        let missing: Vec<String> =
            self.awaited_consumers(rotation).map(|consumer| consumer.name.to_string()).collect();
        let is_expired = rotation.drain_until.is_some_and(|end| end <= self.now());
        if rotation.held_until.is_some_and(|end| end > self.now()) {
            return;
        }
        let is_timed = self.waits_for_overlap_deadline(rotation);
        if (is_timed && !is_expired) || self.keeps_exposed_value_for_lost_instance(rotation) {
            return self.continue_overlap(id);
        }
        let is_used = !rotation.used_by.is_empty() || self.awaits_first_use(rotation);
        let may_end_early = missing.is_empty() && !is_timed && !is_expired;
        if may_end_early && self.can_detect_old_version_use(rotation) {
            return self.start_watching_old_version(id);
        }
        let is_use_seen = rotation.watch.is_active && is_used;
        let (event, note) = match (missing.is_empty(), is_expired, self.overlap_end_of(rotation)) {
            (true, _, _) if is_timed && !is_use_seen => (RotationEvent::Drained, note!(OverlapOver)),
            (true, _, _) if !is_used => (RotationEvent::Drained, self.all_acknowledged_note(rotation)),
            (false, false, _) => return self.continue_overlap(id),
            (_, _, action) => end_of_overlap(rotation, action, &missing, self.level()),
        };
        let note = self.add_unknown_replicas(rotation, note);
        let (rotation, before) = (rotation.clone(), self.content_digest());
        let has_no_consumer_to_report = is_timed || self.must_end_at_deadline(&rotation);
        if has_no_consumer_to_report && is_use_seen && event == RotationEvent::Drained {
            self.report_ended_in_use(&rotation);
        }
        self.leave_overlap(rotation, event, &note, before);
    }

    /// Moves a rotation from its overlap to the stage that `event` leads to, and returns whether there is one. `before` is
    /// the state's digest for the audit record.
    pub(super) fn leave_overlap(
        &mut self,
        mut rotation: Rotation,
        event: RotationEvent,
        note: &Note,
        before: [u8; 32],
    ) -> bool {
        let Ok((next, completed)) =
            transition(rotation.stage, event, rotation.order, rotation.completed_stages)
        else {
            return false;
        };
        let id = rotation.id;
        self.add_history_entry(&mut rotation, note.clone());
        rotation.progress.cancel_attempt();
        (rotation.is_acknowledged, rotation.used_by) = (false, String::new());
        rotation.completed_stages = completed;
        if self.level() >= Level::SIXTH && event == RotationEvent::Held {
            rotation.readers.has_overlap_expired = true;
        }
        let rolls_back = event == RotationEvent::AbortRequested;
        rotation.progress.retry = if rolls_back {
            rotation.progress.retry.after_cancelling(None)
        } else {
            rotation.progress.retry.reset()
        };
        self.enter_rotation_stage(rotation, next);
        self.audit_system_change(before, "rotation.drain", format!("rotation/{id}"), note.frozen_text());
        true
    }

    /// Whether the overlap waits for consumers that cannot get the new value before a restore is confirmed.
    fn awaits_withheld_value(&self, rotation: &Rotation) -> bool {
        self.level() >= Level::SIXTH
            && self.is_observing()
            && rotation.stage == RotationStage::Drain
            && rotation.ring.is_none()
            && rotation.drain_until.is_some()
            && !self.must_end_at_deadline(rotation)
            && self.awaited_consumers(rotation).next().is_some()
            && self
                .credentials()
                .get(&rotation.credential)
                .is_some_and(|it| self.reason_to_withhold(it).is_some())
    }

    /// Gives those consumers the whole overlap again. Must be called just before a restore is confirmed.
    pub(crate) fn restart_withheld_overlaps(&mut self) {
        let open = self.credentials().values().filter_map(|it| self.rotations().get(&it.rotation?));
        let withheld = Vec::from_iter(open.filter(|it| self.awaits_withheld_value(it)).cloned());
        for mut rotation in withheld {
            rotation.drain_until =
                rotation.drain_until.max(Some(self.now().plus(rotation.policy.overlap_max)));
            self.write_rotation(rotation);
        }
    }

    fn waits_for_overlap_deadline(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SECOND {
            return false;
        }
        self.is_timed_overlap(rotation)
    }

    /// Whether the old version can still be in use, so that the target may be able to report its users. Targets are
    /// queried for them from feature level 3 on.
    fn can_detect_old_version_use(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::THIRD {
            return false;
        }
        self.credentials()
            .get(&rotation.credential)
            .is_some_and(|credential| credential.strategy.has_overlap())
    }

    /// Starts querying the target for users of the old version, once every required consumer has acknowledged.
    fn start_watching_old_version(&mut self, id: RotationId) {
        let Some(mut rotation) =
            self.rotations().get(&id).filter(|rotation| !rotation.is_acknowledged).cloned()
        else {
            return;
        };
        let note = self.add_unknown_replicas(&rotation, self.all_acknowledged_note(&rotation));
        self.add_history_entry(&mut rotation, note);
        (rotation.is_acknowledged, rotation.held_until) = (true, None);
        if self.level() >= Level::SIXTH {
            rotation.delivery_check = DeliveryCheck::NotStarted;
        }
        if rotation.watch.is_active {
            rotation.watch.early_fence = rotation.progress.attempt.as_ref().map(|attempt| attempt.fence);
            rotation.progress.retry = rotation.progress.retry.reset();
        }
        self.write_rotation(rotation);
    }

    /// Keeps the overlap going after its minimum has passed. Clears that minimum, and cancels any check that was started
    /// because all consumers had acknowledged.
    fn continue_overlap(&mut self, id: RotationId) {
        let needs_reset = |rotation: &&Rotation| rotation.held_until.is_some() || rotation.is_acknowledged;
        if let Some(mut rotation) = self.rotations().get(&id).filter(needs_reset).cloned() {
            rotation.held_until = None;
            if std::mem::take(&mut rotation.is_acknowledged) {
                rotation.progress.cancel_attempt();
            }
            self.write_rotation(rotation);
        }
    }

    /// Whether no acknowledgement can end the overlap early. After a store was repaired, a consumer that has acknowledged
    /// may have read the old value again. A lost instance or an unnamed replica may use it without being awaited.
    #[must_use]
    pub fn is_timed_overlap(&self, rotation: &Rotation) -> bool {
        let has_unseen_users = || {
            rotation.readers.store_repairs > 0
                || (!rotation.replaces_exposed_value() && self.has_unawaited_users(rotation))
        };
        self.runs_full_overlap(rotation)
            || (rotation.drain_until.is_some()
                && self.can_detect_old_version_use(rotation)
                && has_unseen_users())
    }

    /// Whether the overlap runs its full length because some applications have no consumer that acknowledges for them.
    pub(super) fn runs_full_overlap(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        if !self.has_plain_overlap(credential, rotation) {
            false
        } else if self.gives_store_readers_full_overlap(rotation) {
            true
        } else if rotation.is_reverted() {
            self.may_use_aborted_version(credential, rotation)
                || self.removed_stores(rotation).next().is_some()
        } else {
            let came_late = |it: &Consumer| rotation.published_revision.is_some_and(|at| it.came_after(at));
            self.required_consumers_of(rotation).all(came_late) && !self.are_late_consumers_waived(rotation)
        }
    }

    /// Whether the overlap runs its full length only for the readers of a store, who may need any time to switch.
    #[must_use]
    pub fn gives_store_readers_full_overlap(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        if rotation.overlap_min > Span(0) || !self.protects_store_readers(rotation) {
            return false;
        }
        // A consumer that was declared or has subscribed later, or is waived, never confirms that anyone has switched.
        let will_confirm = |consumer: &Consumer| {
            rotation
                .published_revision
                .is_none_or(|it| !consumer.came_after(it) && !consumer.waived.contains(&it))
        };
        let may_end_early = rotation.is_reverted()
            || self.required_consumers_of(rotation).next().is_some()
            || self.are_late_consumers_waived(rotation);
        may_end_early && !self.representatives_of_store_readers(credential).any(will_confirm)
    }

    /// Whether the credential has stores whose readers are given time to switch.
    pub(super) fn protects_store_readers(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH || rotation.replaces_exposed_value() {
            return false;
        }
        let credential = self.credentials().get(&rotation.credential);
        credential.is_some_and(|it| !it.stores.is_empty() && self.has_plain_overlap(it, rotation))
    }

    /// Whether both versions work until a deadline. Key rings and served certificates have their own rules.
    pub(super) fn has_plain_overlap(&self, credential: &Credential, rotation: &Rotation) -> bool {
        credential.strategy.has_overlap()
            && rotation.ring.is_none()
            && !self.has_served_certificate(&credential.name)
    }

    /// Rechecks every rotation that waits for consumers.
    pub(crate) fn check_drains(&mut self) {
        let is_draining = |id: &&RotationId| {
            self.rotations()
                .get(id)
                .is_some_and(|rotation| rotation.stage == RotationStage::Drain || rotation.is_in_ring_wait())
        };
        let waiting: Vec<RotationId> = self.announced.iter().filter(is_draining).copied().collect();
        for id in waiting {
            self.check_drain(id);
        }
    }
}

/// The event and the note for an overlap that has expired before all applications were known to have switched.
fn end_of_overlap(
    rotation: &Rotation,
    action: OverlapEndAction,
    missing: &[String],
    level: Level,
) -> (RotationEvent, Note) {
    let (event, verdict) = match action {
        OverlapEndAction::Retire => (RotationEvent::Drained, note!(RetiredByPolicy)),
        OverlapEndAction::Hold if action == rotation.policy.on_overlap_end => {
            (RotationEvent::Held, note!(HeldByPolicy))
        }
        OverlapEndAction::Hold => (RotationEvent::Held, note!(HeldForApplications)),
        OverlapEndAction::Abort => (RotationEvent::AbortRequested, note!(RolledBackByPolicy)),
    };
    let reason = match (missing.is_empty(), rotation.used_by.as_str()) {
        (true, "") => note!(NewVersionUnseen),
        (true, users) if rotation.is_reverted() && level >= Level::SIXTH => note!(AbortedVersionInUse, users),
        (true, users) => note!(OldVersionInUse, users),
        (false, _) => note!(AcknowledgementsMissing, missing.join(", ")),
    };
    (event, note!(OverlapExpired, reason, verdict))
}
