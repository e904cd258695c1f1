//! From feature level 6 on, a value is not ended while a store hands it out. The steps `watch` and `retire` read each
//! store, and repair one that another writer has changed. Its readers then get the full overlap again.
//! The change is committed before the repair, so that a lost outcome or a repair by hand restarts the overlap too.

use serde::{Deserialize, Serialize};

use super::{HistoryEntry, RetirementStatus, Rotation, RotationOrder, RotationStage};
use crate::{
    State,
    apply::truncate_str,
    caps,
    finding::Kind,
    hooks,
    level::Level,
    name::{CredentialName, RotationId, StoreName},
    note::{Note, NoteCode, note},
    process::attempt::{FailureClass, Job, KeepReason, Step, StepFailure, StepOutcome},
    resource::{
        credential::{Credential, SecretPlacement},
        schedule::OverlapEndAction,
    },
    time::Time,
};

/// After this many repairs a rotation stops until a person retries it.
const MAX_REPAIRS: u32 = 3;

/// What a rotation tracks to protect the applications that read the credential from a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReaderGuard {
    /// What another writer has changed in a store, until that is repaired.
    pub store_change: Option<String>,
    /// How often the overlap has started again after a repair.
    pub store_repairs: u32,
    /// Whether this protection is off, because the replacement of an exposed value depends on the rotation.
    pub is_waived: bool,
    /// Whether the stores were found to hold the current version. Only then is a person asked to end the old one by hand.
    pub are_stores_confirmed: bool,
    /// The retry state's `settled_by` before failures at stores extended it. A revocation waits only until then.
    pub target_settled_by: Option<Time>,
    pub retirement: RetirementStatus,
    /// The time of the last write to the stores whose entry was dropped from the history.
    #[serde(default)]
    pub dropped_write_at: Option<Time>,
    /// Whether the rotation has stopped at the end of a full overlap, which a retry starts again.
    #[serde(default)]
    pub has_overlap_expired: bool,
}

impl HistoryEntry {
    pub(super) fn is_store_write(&self) -> bool {
        matches!(self.stage, RotationStage::Publish | RotationStage::Rollback)
            || self.note.has_code(NoteCode::OverlapRestarted)
    }
}

impl Rotation {
    /// Whether the step `publish` has written the new version to this placement.
    #[must_use]
    pub fn has_published_to(&self, placement: &SecretPlacement) -> bool {
        let is_publication = |entry: &&HistoryEntry| {
            entry.stage == RotationStage::Publish && entry.note.has_code(NoteCode::Done)
        };
        let Some(publication) = self.history.iter().rfind(is_publication) else { return false };
        if self.publishes_to.is_empty() {
            // Fallback for stored data: below feature level 6, only the worker's report lists the placements.
            let label = SecretPlacement::label(&placement.store, &placement.path);
            return publication.note.frozen_text().contains(&label);
        }
        self.publishes_to.iter().any(|(store, path)| *store == placement.store && *path == placement.path)
    }
}

impl State {
    /// Records where an attempt to publish writes. A store that is added later does not get the value from it.
    pub(in crate::process) fn record_stores_to_publish(&mut self, job: Job, step: Step) {
        let (Job::Rotation(id), Step::Publish) = (job, step) else { return };
        let Some(rotation) = self.rotations().get(&id) else { return };
        let stores = self.credentials().get(&rotation.credential).into_iter().flat_map(|it| &it.stores);
        let publishes_to: Vec<_> = stores.map(|it| (it.store.clone(), it.path.clone())).collect();
        if self.level() >= Level::SIXTH && publishes_to != rotation.publishes_to {
            self.write_rotation(Rotation { publishes_to, ..rotation.clone() });
        }
    }

    /// The stores and paths that the rotation has published to, and that the credential no longer lists. An abort cannot
    /// write the old version there, so their readers get the full overlap.
    pub(super) fn removed_stores<'a>(
        &'a self,
        rotation: &'a Rotation,
    ) -> impl Iterator<Item = &'a (StoreName, String)> {
        let listed = self.credentials().get(&rotation.credential).map_or(&[][..], |it| &it.stores);
        let is_listed =
            |store: &StoreName, path: &str| listed.iter().any(|it| it.store == *store && it.path == path);
        rotation.publishes_to.iter().filter(move |(store, path)| !is_listed(store, path))
    }

    /// Must be called when a rollback has written the old version to the credential's stores.
    pub(super) fn report_removed_stores(&mut self, rotation: &Rotation) {
        for (store, path) in Vec::from_iter(self.removed_stores(rotation).cloned()) {
            let note = note!(AbortedVersionLeftInStore, path, store, rotation.credential);
            let topic = format!("removed/{store}");
            self.record_credential_finding(&rotation.credential, Kind::StoreOutdated, &topic, note);
        }
    }

    /// Whether the rotation's step has to confirm that the stores hold the current version. A rollback leaves that to the
    /// reverse overlap, so that consumers need not wait for a store that fails.
    #[must_use]
    pub fn must_confirm_stores(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        let leads_to_watched_overlap = rotation.stage == RotationStage::Rollback
            && rotation.reverting.is_some()
            && rotation.published_revision.is_some()
            && self.can_watch(rotation);
        !credential.stores.is_empty()
            && (credential.strategy.has_overlap() || self.keeps_old_value(credential))
            && (matches!(rotation.stage, RotationStage::Drain | RotationStage::Retire)
                || leads_to_watched_overlap)
            && self.may_delay_retirement(rotation)
            && !self.is_observing()
            && self.reason_to_withhold(credential).is_none()
            && credential.current.is_some_and(|it| !self.is_held(&credential.name, it))
    }

    /// Whether a version is in an overlap whose end also depends on the readers of a store, who acknowledge nothing.
    pub(crate) fn is_kept_for_store_readers(&self, credential: &Credential, number: u32) -> bool {
        let is_in_overlap = |it: &Rotation| it.stage == RotationStage::Drain && it.retiring.contains(&number);
        !credential.stores.is_empty()
            && self
                .open_rotation_of(&credential.name)
                .is_some_and(|it| is_in_overlap(it) && self.can_watch(it))
    }

    /// Ends the overlap once the readers of a store have refreshed their caches, if they may not have yet. That makes way for
    /// the replacement of an exposed value, which starts when this rotation ends. Returns whether it does so.
    pub(crate) fn shorten_overlap_for_caches(&mut self, credential: &CredentialName) -> bool {
        let Some((rotation, until)) = self.overlap_needed_for_caches(credential) else { return false };
        let id = rotation.id;
        self.write_rotation(Rotation { drain_until: Some(until), ..rotation.clone() });
        self.waive_reader_guard(id);
        true
    }

    /// A time after which Revolve has not written the credential's stores. This does not hold for a key ring.
    #[must_use]
    pub fn last_store_write(&self, rotation: &Rotation) -> Time {
        let find_write = |rotation: &Rotation| {
            let write = rotation.history.iter().rfind(|entry| entry.is_store_write());
            write.map(|entry| entry.at).or(rotation.readers.dropped_write_at)
        };
        let previous = self.index.ended_rotations_of(&rotation.credential).next();
        let write = match previous.and_then(|id| self.rotations().get(&id)) {
            // This rotation has cut the overlap of the previous one short.
            Some(previous) if rotation.order == RotationOrder::RevokeFirst => {
                find_write(rotation).or_else(|| find_write(previous))
            }
            Some(_) | None => find_write(rotation),
        };
        // Any other write is older than the first entry of the history.
        write.unwrap_or_else(|| rotation.history.first().map_or(rotation.started, |entry| entry.at))
    }

    /// Whether the rotation has cut the previous rotation's overlap short, and so must check that the old version is idle
    /// before it retires it.
    #[must_use]
    pub fn must_confirm_idle(&self, rotation: &Rotation) -> bool {
        let is_overdue = rotation.policy.on_overlap_end == OverlapEndAction::Retire
            && rotation.started.plus(rotation.policy.overlap_max) <= self.now();
        rotation.stage == RotationStage::Retire
            && rotation.order == RotationOrder::RevokeFirst
            && self.can_watch(rotation)
            && self.may_delay_retirement(rotation)
            && !is_overdue
    }

    /// Whether an idle session counts as use of the old version, because no consumer confirms that it has been abandoned.
    #[must_use]
    pub fn counts_idle_sessions(&self, rotation: &Rotation) -> bool {
        // The overlap of an exposed value is not timed for the readers of a store, so only their sessions protect them.
        let may_keep_for_readers = self.exposed_value_deadline(rotation).is_some()
            && self.credentials().get(&rotation.credential).is_some_and(|it| !it.stores.is_empty());
        self.must_confirm_idle(rotation)
            || (rotation.watch.is_active && (may_keep_for_readers || self.is_timed_overlap(rotation)))
    }

    /// Whether the check that [`Self::must_confirm_idle`] asks for has found the old version in use.
    #[must_use]
    pub fn is_retirement_waiting_for_users(&self, rotation: &Rotation) -> bool {
        !rotation.used_by.is_empty() && self.must_confirm_idle(rotation)
    }

    /// Whether the step has to confirm that the current version can do what the old one does, before that may end. An abort
    /// needs only [`Self::must_test_current_login`], because other rights may be the very reason for it. The same test is
    /// the only one that may keep an exposed value.
    #[must_use]
    pub fn must_match_old_version(&self, rotation: &Rotation) -> bool {
        rotation.reverting.is_none()
            && !rotation.replaces_exposed_value()
            && self.must_test_current_login(rotation)
    }

    /// Whether the step has to confirm that the target accepts the current version before the other one may end.
    #[must_use]
    pub fn must_test_current_login(&self, rotation: &Rotation) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        matches!(rotation.stage, RotationStage::Drain | RotationStage::Retire)
            && rotation.ring.is_none()
            && credential.strategy.has_overlap()
            && self.targets().get(&credential.target).is_some_and(|target| !target.is_manual())
            && self.may_keep_old_value(rotation)
            && !self.is_observing()
            && self.replacement_doubt(&rotation.credential).is_none()
            && credential.current.is_some_and(|it| !self.is_held(&rotation.credential, it))
    }

    /// Why the rotation's last attempt has kept the old value on purpose, if it may still be kept.
    pub(crate) fn reason_to_keep_old_value(&self, rotation: &Rotation) -> Option<KeepReason> {
        let reason = rotation.progress.retry.last_failure.as_ref()?.kept?;
        self.may_keep_old_value(rotation).then_some(reason)
    }

    fn may_keep_old_value(&self, rotation: &Rotation) -> bool {
        self.may_delay_retirement(rotation) || self.exposed_value_deadline(rotation).is_some()
    }

    /// Whether an old certificate or root may stay while clients would fail without it.
    #[must_use]
    pub fn may_keep_for_clients(&self, rotation: &Rotation) -> bool {
        let current = self.credentials().get(&rotation.credential).and_then(|it| it.current);
        rotation.order == RotationOrder::OverlapFirst
            && rotation.reverting.is_none()
            && self.may_delay_retirement(rotation)
            && current.is_some_and(|it| !self.is_held(&rotation.credential, it))
    }

    /// Whether the old value may stay without a time limit. [An exposed one](super::exposed_value) may not.
    pub(crate) fn may_delay_retirement(&self, rotation: &Rotation) -> bool {
        !rotation.replaces_exposed_value() && self.has_old_value_worth_keeping(rotation)
    }

    /// Nothing delays the end of a value that is revoked or expired, or a renewal that is needed now.
    pub(super) fn has_old_value_worth_keeping(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let name = &rotation.credential;
        let current =
            self.credentials().get(name).and_then(|it| self.versions().get(&(name.clone(), it.current?)));
        current.is_some_and(|it| !it.is_about_to_expire(self.now()))
            && rotation.retiring.iter().all(|number| self.is_live(name, *number))
            && rotation.retiring.iter().any(|number| !self.has_expired(name, *number))
    }

    /// When the credential's last rotation ended a value without waiting for the stores, which may still hand it out.
    pub(crate) fn ended_without_store_check(&self, name: &CredentialName) -> Option<Time> {
        self.credentials().get(name).filter(|it| !it.stores.is_empty())?;
        let last = self.rotations().get(&self.index.ended_rotations_of(name).next()?)?;
        if last.order == RotationOrder::OverlapFirst && !last.replaces_exposed_value() {
            return None;
        }
        last.retiring.iter().filter_map(|number| self.versions().get(&(name.clone(), *number))?.revoked).max()
    }

    /// The last write to the stores, from the time that a value ends without a check of them until they pass one.
    #[must_use]
    pub fn unchecked_store_write(&self, credential: &Credential) -> Option<Time> {
        let name = &credential.name;
        let ended = self.ended_without_store_check(name)?;
        let last_check = self.login_checks().get(&(name.clone(), credential.current?));
        let has_passed = last_check.is_some_and(|check| check.at >= ended && check.stores.is_empty());
        if has_passed || credential.rotation.is_some() {
            return None;
        }
        let last = self.rotations().get(&self.index.ended_rotations_of(name).next()?)?;
        Some(self.last_store_write(last))
    }

    /// A departure below level 6 is not recorded in the rotations that were running then.
    pub(crate) fn waive_guards_of_exposed_credentials(&mut self) {
        let exposed = self.credentials().values().filter(|it| hooks::is_exposed(self, it));
        for id in Vec::from_iter(exposed.filter_map(|it| self.unfinished_rotation(&it.name))) {
            self.waive_reader_guard(id);
        }
    }

    /// Must be called when the replacement of an exposed value depends on a rotation that is already running.
    pub(crate) fn waive_reader_guard(&mut self, id: RotationId) {
        if self.level() < Level::SIXTH {
            return;
        }
        // An earlier call may have been about the old value, and this one about the new value.
        let is_guarded = |it: &&Rotation| !it.readers.is_waived || self.may_be_keeping_old_value(it);
        let Some(mut rotation) = self.rotations().get(&id).filter(is_guarded).cloned() else { return };
        rotation.readers.is_waived = true;
        if rotation.stage == RotationStage::Retire {
            rotation.progress.retry = rotation.progress.retry.after_cancelling(None);
        }
        // A rotation that has not begun stops waiting for a late write to a store.
        let retry = &mut rotation.progress.retry;
        if rotation.stage == RotationStage::Prepare && retry.count == 0 && retry.cancelled_fence.is_none() {
            retry.not_before = retry.not_before.min(retry.settled_by);
        }
        let has_unawaited_users = self.has_unawaited_users(&rotation);
        self.write_rotation(rotation);
        self.update_delivery_check(id);
        // The wait for them is over, and the next check of the target may come only after the deadline of a leak.
        if has_unawaited_users {
            self.recheck_rotation_waits(id);
        }
    }

    /// Whether the step failed at a store or in a check, so that the target is unaffected. This is never assumed for a key
    /// ring, because a late write to a store would make verifiers trust a revoked key again.
    fn has_spared_target(&self, rotation: &Rotation, outcome: &StepOutcome) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let StepOutcome::Failed { failure, .. } = outcome else { return false };
        rotation.ring.is_none() && (failure.is_at_store || failure.kept.is_some())
    }

    /// Updates `target_settled_by` after an uncertain outcome. Must be called before `outcome` changes the retry state.
    pub(super) fn track_target_doubt(&self, rotation: &mut Rotation, outcome: &StepOutcome) {
        if outcome.is_uncertain() {
            let before = rotation.readers.target_settled_by.unwrap_or(rotation.progress.retry.settled_by);
            rotation.readers.target_settled_by = self.has_spared_target(rotation, outcome).then_some(before);
        }
    }

    /// Whether the job has to wait for the deadline of a cancelled attempt that has ended with `outcome`.
    pub(in crate::process) fn must_await_deadline(&self, job: Job, outcome: &StepOutcome) -> bool {
        let Job::Rotation(id) = job else { return outcome.is_uncertain() };
        let retiring = self.rotations().get(&id).filter(|it| it.stage == RotationStage::Retire);
        outcome.is_uncertain() && !retiring.is_some_and(|it| self.has_spared_target(it, outcome))
    }

    pub(super) fn record_store_change(&mut self, mut rotation: Rotation, change: &str) {
        self.add_history_entry(&mut rotation, Note::Text(change.to_owned()));
        rotation.readers.store_change = Some(truncate_str(change, caps::TEXT_BYTES).to_owned());
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        self.write_rotation(rotation);
    }

    pub(super) fn record_stores_confirmed(&mut self, mut rotation: Rotation) {
        rotation.readers.are_stores_confirmed = true;
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        self.write_rotation(rotation);
    }

    pub(super) fn restart_overlap_after_repair(&mut self, mut rotation: Rotation, repairs: &str) {
        let repairs = truncate_str(repairs, caps::LOGIN_CHECK_NOTE_BYTES);
        self.report_store_repair(&rotation.credential, repairs);
        self.add_history_entry(&mut rotation, note!(OverlapRestarted, repairs));
        rotation.readers.store_repairs = rotation.readers.store_repairs.saturating_add(1);
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        (rotation.is_acknowledged, rotation.readers.store_change) = (false, None);
        let mut next = rotation.stage;
        if rotation.order == RotationOrder::OverlapFirst {
            rotation.completed_stages = rotation.completed_stages.without(RotationStage::Drain);
            next = RotationStage::Drain;
        } else {
            // The overlap belonged to the previous rotation, which has ended.
            rotation.progress.retry.not_before = self.now().plus(rotation.policy.overlap_max);
        }
        if rotation.readers.store_repairs.is_multiple_of(MAX_REPAIRS) {
            let message = note!(OtherWriterPersists, repairs).stored_at(self.level());
            let failure = StepFailure { message, ..StepFailure::new(FailureClass::Permanent, String::new()) };
            rotation.progress.retry.last_failure = Some(failure);
            next = RotationStage::Quarantined;
        }
        self.enter_rotation_stage(rotation, next);
    }

    pub(crate) fn report_store_repair(&mut self, name: &CredentialName, repairs: &str) {
        let text = note!(SecretRepaired, name, repairs);
        self.record_credential_finding(name, Kind::StoreOutdated, "repair", text);
    }

    pub(super) fn record_credential_finding(
        &mut self,
        name: &CredentialName,
        kind: Kind,
        topic: &str,
        text: Note,
    ) {
        if let Some((target, identity)) =
            self.credentials().get(name).map(|it| (it.target.clone(), it.identity.clone()))
        {
            self.record_finding_at(
                &target,
                Some(&identity),
                kind,
                &format!("credential/{name}/{topic}"),
                text,
            );
        }
    }
}
