//! From feature level 6 on, the target is watched during the whole overlap, and not only after the last acknowledgement.
//!
//! - While a consumer is awaited, use of the old version is expected. It is reported, but starts no quiet period.
//! - A *timed* overlap runs its full length, because no acknowledgement can end it. Unless its policy is
//!   `retire`, it ends only after a check at or after the deadline. With `hold`, it goes on until the old version is idle.
//! - A check that fails shows nothing, so it ends no overlap and starts the quiet period again.

use serde::{Deserialize, Serialize};

use super::{RepeatedFailures, ReplicaSearch, Rotation, RotationCause, RotationStage};
use crate::{
    State,
    apply::truncate_str,
    caps,
    finding::Kind,
    level::Level,
    name::{ConsumerName, RotationId},
    note::note,
    process::attempt::StepOutcome,
    resource::schedule::OverlapEndAction,
    time::{Span, Time},
};

/// The longest pauses between two checks. Each check is written to the log.
const MAX_PAUSE_WHILE_USED: Span = Span::minutes(1);
const MAX_PAUSE_WHILE_IDLE: Span = Span::minutes(15);
const CHECKS_PER_QUIET_PERIOD: u64 = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlapWatch {
    pub is_active: bool,
    /// When a check last succeeded.
    pub checked_at: Option<Time>,
    /// When checks last resumed after a failure. Clients may need the quiet period to reconnect.
    pub resumed_at: Option<Time>,
    /// The value of `drain_until`, if the overlap continues although that deadline has passed.
    pub passed_deadline: Option<Time>,
    /// Until this time, the target is checked without pauses for a program that has just started with the new version.
    pub search_until: Option<Time>,
    /// The check that was running when the last consumer acknowledged. It may have seen that consumer on the old version.
    pub early_fence: Option<u64>,
    pub replica_search: ReplicaSearch,
    #[serde(default)]
    pub repeated_failures: RepeatedFailures,
    /// Until this time, a consumer that was removed before it had switched may be declared again.
    #[serde(default)]
    pub removal_grace_until: Option<Time>,
}

impl Rotation {
    /// Whether the overlap goes on beyond its deadline, because the old version is not known to be idle.
    #[must_use]
    pub fn is_past_deadline(&self) -> bool {
        self.drain_until.is_some() && self.watch.passed_deadline == self.drain_until
    }

    pub(super) const fn is_seen_in_use(&self) -> bool {
        self.watch.is_active && !self.used_by.is_empty()
    }

    /// Whether someone who should not have the old value may have it, and could keep it alive by using it.
    pub(crate) const fn replaces_exposed_value(&self) -> bool {
        matches!(self.cause, RotationCause::Leak | RotationCause::Departure) || self.readers.is_waived
    }

    /// Whether the attempt in flight is a check that began before every consumer had acknowledged.
    pub(super) fn has_early_check(&self) -> bool {
        let fence = self.progress.attempt.as_ref().map(|attempt| attempt.fence);
        self.watch.is_active && (!self.is_acknowledged || fence == self.watch.early_fence)
    }
}

impl State {
    /// Whether the target is being searched for a program of this consumer that has just started.
    #[must_use]
    pub fn is_searching_for(&self, consumer: &ConsumerName) -> bool {
        self.rotations_needing_sighting(consumer).any(|rotation| self.is_searching(rotation))
    }

    #[must_use]
    pub fn is_searching(&self, rotation: &Rotation) -> bool {
        rotation.watch.search_until.is_some_and(|until| until > self.now())
            && !self.was_seen_in_use(&rotation.credential)
    }

    /// A cron job's session lasts for milliseconds, so the search for the first use has to run when the job does.
    pub(crate) fn search_for_starting_program(&mut self, consumer: &ConsumerName) {
        for mut rotation in Vec::from_iter(self.rotations_needing_sighting(consumer).cloned()) {
            rotation.watch.search_until = Some(self.now().plus(caps::FIRST_USE_SEARCH));
            if rotation.progress.retry.count == 0 {
                rotation.progress.retry.not_before = self.now();
            }
            self.write_rotation(rotation);
        }
    }

    fn rotations_needing_sighting<'a>(
        &'a self,
        consumer: &'a ConsumerName,
    ) -> impl Iterator<Item = &'a Rotation> {
        self.announced.iter().filter_map(|id| self.rotations().get(id)).filter(move |rotation| {
            rotation.watch.is_active
                && rotation.reverting.is_none()
                && self.schedule_of(&rotation.credential).is_some_and(|it| it.settings.require_use)
                && !self.was_seen_in_use(&rotation.credential)
                && self.required_consumers_of(rotation).any(|it| it.name == *consumer)
        })
    }

    /// Whether the target is watched during the whole overlap. Revolve's own logins are not, because it knows when it has
    /// stopped using them. Neither are certificates, which are checked only at their addresses.
    pub(super) fn can_watch(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.ring.is_none()
            && !self.is_certificate(&rotation.credential)
            && self.credentials().get(&rotation.credential).is_some_and(|credential| {
                credential.strategy.has_overlap()
                    && credential.settings.access_for.is_none()
                    && self.targets().get(&credential.target).is_some_and(|target| !target.is_manual())
            })
    }

    /// Starts the watch of an overlap. Returns whether the overlap has to go on although its deadline has passed.
    pub(super) fn update_watch(&mut self, id: RotationId) -> bool {
        let is_watched = |it: &&Rotation| it.stage == RotationStage::Drain && self.can_watch(it);
        let Some(old) = self.rotations().get(&id).filter(is_watched) else { return false };
        let (now, is_awaiting) = (self.now(), self.awaited_consumers(old).next().is_some());
        // A use that was seen while a consumer was awaited is expected, and has no `last_used`.
        let is_sighting_outdated = !is_awaiting && old.last_used.is_none() && !old.used_by.is_empty();
        let goes_on = !is_awaiting && self.must_continue_past_deadline(old);
        let is_unchanged = old.watch.is_active && !is_sighting_outdated && goes_on == old.is_past_deadline();
        if is_unchanged {
            return goes_on;
        }
        let mut rotation = old.clone();
        if !old.watch.is_active && !old.is_acknowledged && !self.is_timed_overlap(old) {
            rotation.progress.retry.not_before = now.plus(self.first_check_delay(old));
        }
        if is_sighting_outdated {
            rotation.used_by.clear();
        }
        if goes_on {
            (rotation.progress.retry.not_before, rotation.held_until) = (now, None);
        }
        rotation.watch.is_active = true;
        rotation.watch.passed_deadline = if goes_on { rotation.drain_until } else { None };
        self.write_rotation(rotation);
        goes_on
    }

    /// Consumers get the time to switch before their sessions are reported.
    pub(super) fn first_check_delay(&self, rotation: &Rotation) -> Span {
        if rotation.is_acknowledged || self.is_timed_overlap(rotation) || self.is_searching(rotation) {
            return Span(0);
        }
        rotation.policy.ack_within.min(Span(rotation.policy.overlap_max.0 / 2))
    }

    fn must_continue_past_deadline(&self, rotation: &Rotation) -> bool {
        if rotation.drain_until.is_none_or(|end| end > self.now()) {
            return false;
        }
        let is_used = !rotation.used_by.is_empty();
        match self.overlap_end_of(rotation) {
            OverlapEndAction::Retire => false,
            OverlapEndAction::Hold if is_used => self.is_timed_overlap(rotation),
            // The target may not show an instance that connects only briefly.
            OverlapEndAction::Hold
                if self.is_timed_overlap(rotation) && self.keeps_optional_instances_waiting(rotation) =>
            {
                true
            }
            OverlapEndAction::Hold | OverlapEndAction::Abort if self.is_timed_overlap(rotation) => {
                rotation.watch.checked_at < rotation.drain_until
            }
            // A check that has failed, or has yet to begin, does not show that the old version is idle.
            OverlapEndAction::Hold | OverlapEndAction::Abort => {
                !is_used && (rotation.progress.retry.count > 0 || rotation.delivery_wait_since().is_some())
            }
        }
    }

    /// Records the outcome of a check for which [`Rotation::has_early_check`] holds.
    pub(super) fn finish_early_check(&mut self, mut rotation: Rotation, outcome: &StepOutcome) {
        let (id, now) = (rotation.id, self.now());
        rotation.progress.attempt = None;
        if matches!(outcome, StepOutcome::Failed { .. } | StepOutcome::Unknown { .. }) {
            rotation.progress.retry = self.rotation_retry(&rotation, outcome, RotationStage::Drain);
            // A long outage must not push the rotation's other entries out of its history.
            if rotation.progress.retry.count == 1 {
                self.add_history_entry(&mut rotation, outcome.note());
            }
        } else {
            self.record_early_use_check(&mut rotation, outcome);
            let search_pause = self.advance_replica_search(&mut rotation, outcome);
            // The replicas that wait for the search are expected to use the old version.
            if !rotation.is_acknowledged && search_pause.is_none() {
                self.record_old_use(&mut rotation, outcome);
            }
            rotation.watch.checked_at = Some(now);
            let pause = search_pause.unwrap_or_else(|| self.early_check_pause(&rotation, outcome));
            rotation.progress.retry = rotation.progress.retry.reset_with_delay(now, pause);
        }
        self.write_rotation(rotation);
        self.check_drain(id);
    }

    fn record_old_use(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        if let StepOutcome::InUse { by, .. } = outcome {
            if rotation.used_by.is_empty() && rotation.last_used.is_none() {
                self.add_history_entry(rotation, outcome.note());
            }
            if self.awaited_consumers(rotation).next().is_some() {
                truncate_str(by, caps::TEXT_BYTES).clone_into(&mut rotation.used_by);
            } else {
                self.apply_outcome(rotation, outcome);
            }
        } else if !matches!(outcome, StepOutcome::Unfinished(_)) && self.quiet_remaining(rotation) == Span(0)
        {
            // An unfinished check is waiting for a target that reports use late.
            rotation.used_by.clear();
        }
    }

    /// The pause before the next check is a quarter of the rotation's age, within limits. It is shorter while the old
    /// version is in use, and shortest during a quiet period, because the end of the overlap depends on those checks.
    fn early_check_pause(&self, rotation: &Rotation, outcome: &StepOutcome) -> Span {
        if rotation.is_acknowledged {
            return Span(0);
        }
        if self.is_searching(rotation) {
            return self.first_use_pause(rotation);
        }
        let quiet = self.quiet_period_of(rotation);
        let shortest = caps::WATCH_INTERVAL.max(Span(quiet.0 / CHECKS_PER_QUIET_PERIOD));
        let remaining = rotation.drain_until.unwrap_or_default().since(self.now());
        let limit = if matches!(outcome, StepOutcome::InUse { .. } | StepOutcome::Unfinished(_)) {
            MAX_PAUSE_WHILE_USED.min(Span(quiet.0 / 5))
        } else if rotation.used_by.is_empty() {
            MAX_PAUSE_WHILE_IDLE.min(Span(remaining.0.saturating_sub(quiet.0)))
        } else {
            return self.quiet_remaining(rotation).min(shortest);
        };
        Span(self.now().since(rotation.started).0 / 4).min(limit).max(shortest)
    }

    /// No consumer will report that its application is locked out, so the finding outlasts the rotation.
    pub(super) fn report_ended_in_use(&mut self, rotation: &Rotation) {
        let (name, users) = (&rotation.credential, &rotation.used_by);
        let text = note!(EndedInUse, name, users);
        self.record_credential_finding(name, Kind::OldLoginUsed, "ended", text);
    }
}
