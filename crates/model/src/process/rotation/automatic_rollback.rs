//! A store, the Secret of a Kubernetes binding and a direct read of the API hand out only one version, and Revolve cannot know
//! who is going to read it. So if the new version does not work while the old one still does, a routine rotation rolls back,
//! which publishes the old version again. This applies from feature level 6 on.
//!
//! - The new version is tested regularly during the overlap, because nobody else would report its refusal.
//! - It takes two refusals in a row, because a server can refuse a valid login for a moment.
//! - A version that the target accepts counts as faulty once a required consumer has failed with it for the tolerated time,
//!   unless a replica of the failed instance works with it. A binding that has merely stalled, for example on a paused
//!   workload, has not failed with it.
//! - Applications fail with either version while the target is down. So an outage starts that time again, and the target has
//!   to pass a test at its end.
//! - Other rights alone only keep the old version, because a person may have changed them on purpose.
//! - Readers are never moved back to a version that has leaked.
//! - Where an abort is not possible, or has failed before, the rotation only keeps the old version.
//! - It does the same if a refusal may mean that a restore of the target has brought a revoked password of the new
//!   version's user back. An abort would leave that user enabled for another overlap, so a person has to revoke the new
//!   version instead.

use super::{Rotation, RotationEvent, RotationOrder, RotationStage, transition};
use crate::{
    State, caps,
    finding::{Kind, sanitize_line_up_to},
    hooks,
    name::{CredentialName, RotationId},
    note::{Note, NoteCode, note},
    process::attempt::{KeepReason, Liveness, StepFailure, StepOutcome},
    resource::consumer::Consumer,
    time::{Span, Time},
};

/// A slow start or a replaced host takes less, and a long `ackWithin` is meant for consumers that are slow, not failing.
const MAX_TOLERATED_FAILURE: Span = Span::minutes(10);
const FINDING_TOPIC: &str = "rollback";

/// A consumer whose application fails with a rotation's new version.
pub(super) struct FailingConsumer<'a> {
    pub consumer: &'a Consumer,
    /// What it has reported.
    detail: &'a str,
    tolerated_until: Time,
}

impl FailingConsumer<'_> {
    pub fn short_detail(&self) -> String {
        sanitize_line_up_to(self.detail, caps::TEXT_BYTES / 4)
    }

    pub fn rollback_note(&self, rotation: &Rotation) -> Note {
        note!(FailingVersionRolledBack, self.consumer.name, rotation.credential, self.short_detail())
    }
}

impl Rotation {
    /// How long the new version may fail. An instance always gets the time that it has for a restart.
    fn tolerated_failure(&self) -> Span {
        self.policy.ack_within.clamp(caps::TURN_TIMEOUT, MAX_TOLERATED_FAILURE)
    }
}

impl State {
    /// Starts the rollback if `outcome` calls for one, and returns whether it did.
    pub(super) fn roll_back_if_refused(&mut self, rotation: &Rotation, outcome: &StepOutcome) -> bool {
        let Some(credential) = self.credentials().get(&rotation.credential) else { return false };
        if !is_refused_again(rotation, outcome) || !self.can_leave_refused_version(rotation) {
            return false;
        }
        // The rollback makes another version current, so no later login check would report this refusal.
        if !self.is_current_refused(credential) {
            self.report_unwatched_values(&rotation.credential);
        }
        let mut rotation = rotation.clone();
        (rotation.progress.attempt, rotation.progress.retry) = (None, rotation.progress.retry.reset());
        self.add_history_entry(&mut rotation, outcome.note());
        let note = note!(RefusedVersionRolledBack, rotation.credential);
        self.start_rollback(rotation, note)
    }

    /// Starts the rollback if a consumer has failed for too long, and returns whether it did.
    pub(super) fn roll_back_if_failing(&mut self, id: RotationId) -> bool {
        let Some(rotation) = self.rotations().get(&id) else { return false };
        let Some(failing) = self.failing_consumer(rotation) else { return false };
        let passed_test = self.last_test_of(rotation).filter(|(found, _)| *found == Liveness::Live);
        if passed_test.map(|(_, at)| at).max(rotation.watch.checked_at) < Some(failing.tolerated_until) {
            return false;
        }
        let note = failing.rollback_note(rotation);
        self.roll_back_overlap(rotation.clone(), note)
    }

    /// Whether a consumer has failed for too long, and the rollback waits only for a test that shows the target to be up.
    pub(super) fn is_rollback_test_due(&self, rotation: &Rotation, now: Time) -> bool {
        let tested_at = self.last_test_of(rotation).map(|(_, at)| at);
        self.failing_consumer(rotation)
            .is_some_and(|it| it.tolerated_until <= now && tested_at < Some(it.tolerated_until))
    }

    /// Interrupts an overlap for the reason in `note`. Returns whether the rollback has started.
    pub(super) fn roll_back_overlap(&mut self, mut rotation: Rotation, note: Note) -> bool {
        let (object, before) = (format!("rotation/{}", rotation.id), self.content_digest());
        rotation.progress.cancel_attempt();
        rotation.progress.retry = rotation.progress.retry.after_cancelling(None);
        let has_started = self.start_rollback(rotation, note.clone());
        self.audit_system_change(before, "rotation.drain", object, note.frozen_text());
        has_started
    }

    /// Must be called after a test login with `version` was recorded. `previous` is the result and time of the test before it.
    pub(crate) fn follow_login_check(
        &mut self,
        version: &(CredentialName, u32),
        previous: Option<(Liveness, Time)>,
    ) {
        let is_affected = |it: &&Rotation| {
            it.stage == RotationStage::Drain && it.to == Some(version.1) && self.can_watch(it)
        };
        let Some(old) = self.open_rotation_of(&version.0).filter(is_affected) else { return };
        let (mut rotation, id, now) = (old.clone(), old.id, self.now());
        let was_refused_long_ago = previous.is_some_and(|(found, at)| {
            matches!(found, Liveness::Refused | Liveness::Absent) && at.plus(old.tolerated_failure()) <= now
        });
        match self.last_test_of(old).map(|(found, _)| found) {
            Some(Liveness::Live) if previous.is_some_and(|(found, _)| found != Liveness::Live) => {
                rotation.watch.resumed_at = Some(now);
            }
            // The overlap's own checks test the new version only at a target that lists its sessions.
            Some(Liveness::Refused | Liveness::Absent)
                if was_refused_long_ago && self.can_leave_refused_version(old) =>
            {
                self.roll_back_overlap(rotation, note!(RefusedVersionRolledBack, version.0));
                return;
            }
            // The overlap's next check confirms the refusal, and would otherwise wait for the consumers.
            Some(Liveness::Refused | Liveness::Absent) if rotation.progress.retry.count == 0 => {
                rotation.progress.retry.not_before = rotation.progress.retry.not_before.min(now);
            }
            Some(_) | None => {}
        }
        if rotation != *old {
            self.write_rotation(rotation);
        }
        self.roll_back_if_failing(id);
    }

    /// Corrects the finding about an automatic rollback that has found the old version unusable.
    pub(super) fn report_failed_rollback(&mut self, rotation: &Rotation) {
        let is_automatic = rotation.history.iter().any(|entry| {
            matches!(
                entry.note.code(),
                Some(NoteCode::RefusedVersionRolledBack | NoteCode::FailingVersionRolledBack)
            )
        });
        if is_automatic {
            let note = note!(AutomaticRollbackFailed, rotation.credential, rotation.id);
            self.record_credential_finding(&rotation.credential, Kind::RolloutHalted, FINDING_TOPIC, note);
        }
    }

    /// How long a present failure has to last in all to roll the rotation back. `None` if it is not going to.
    pub(crate) fn failure_limit_of(&self, rotation: &Rotation) -> Option<Span> {
        let until = self.failing_consumer(rotation)?.tolerated_until;
        rotation.drain_until.is_none_or(|end| until <= end).then_some(rotation.tolerated_failure())
    }

    /// The consumer whose failure rolls the rotation back first, unless it recovers.
    fn failing_consumer<'a>(&'a self, rotation: &'a Rotation) -> Option<FailingConsumer<'a>> {
        let first = self.failing_consumers(rotation).min_by_key(|it| it.tolerated_until);
        first.filter(|_| self.can_return_to_old_version(rotation))
    }

    /// The consumers that fail with the new version during the overlap. There are none while the target may be at fault.
    pub(super) fn failing_consumers<'a>(
        &'a self,
        rotation: &'a Rotation,
    ) -> impl Iterator<Item = FailingConsumer<'a>> {
        let is_watched = rotation.stage == RotationStage::Drain && self.can_watch(rotation);
        let consumers = (is_watched && !self.is_target_in_doubt(rotation)).then(|| self.consumers().values());
        consumers.into_iter().flatten().filter_map(move |consumer| {
            let (since, detail) = self.failure_with_new_version(rotation, consumer)?;
            let since = since.max(rotation.watch.resumed_at.unwrap_or_default());
            Some(FailingConsumer {
                consumer,
                detail,
                tolerated_until: since.plus(rotation.tolerated_failure()),
            })
        })
    }

    /// Whether the overlap's last check, or the last test of the new version, has failed.
    pub(super) fn is_target_in_doubt(&self, rotation: &Rotation) -> bool {
        rotation.progress.retry.count > 0
            || self.last_test_of(rotation).is_some_and(|(found, _)| found != Liveness::Live)
    }

    /// The failure of a binding that was created during the overlap, and so has no acknowledgement to withdraw.
    pub(crate) fn late_binding_failure<'a>(
        &self,
        rotation: &Rotation,
        consumer: &'a Consumer,
    ) -> Option<(Time, &'a str)> {
        let is_late_binding = rotation.published_revision? <= consumer.since
            && consumer.binding_report(&rotation.credential).is_some();
        if is_late_binding && self.is_ordinary_overlap(rotation) {
            self.failure_with_new_version(rotation, consumer)
        } else {
            None
        }
    }

    /// Since when a required consumer has been failing with the rotation's new version, and what it has reported.
    fn failure_with_new_version<'a>(
        &self,
        rotation: &Rotation,
        consumer: &'a Consumer,
    ) -> Option<(Time, &'a str)> {
        let revision = rotation.published_revision?;
        if !consumer.required || consumer.waived.contains(&revision) {
            return None;
        }
        // A binding that was created during the overlap has no event to fail on.
        if let Some(report) = consumer.binding_report(&rotation.credential) {
            self.credentials().get(&rotation.credential).filter(|it| consumer.may_read(it))?;
            return Some((report.failing_since.filter(|since| *since >= rotation.started)?, &report.problem));
        }
        let failures = consumer.failures().filter(|(instance, failure)| {
            failure.revision == revision && !self.has_working_replica(rotation, consumer, instance)
        });
        failures.map(|(_, failure)| (failure.at, failure.detail.as_str())).min()
    }

    /// The result and the time of the last test login with the new version.
    fn last_test_of(&self, rotation: &Rotation) -> Option<(Liveness, Time)> {
        self.login_checks().get(&(rotation.credential.clone(), rotation.to?)).map(|it| (it.found, it.at))
    }

    /// Whether the new version is to be tested at intervals. A search for its first use could mistake that test for one.
    pub(crate) fn must_retest_during_overlap(&self, rotation: &Rotation) -> bool {
        self.can_watch(rotation) && !self.has_running_search(rotation) && !self.awaits_first_use(rotation)
    }

    /// Whether another instance of the same program as `failed` serves with the rotation's new version.
    fn has_working_replica(&self, rotation: &Rotation, consumer: &Consumer, failed: &str) -> bool {
        let Some(revision) = rotation.published_revision else { return false };
        let own = self.instances().get(&(consumer.name.clone(), failed.to_owned()));
        let fleet = self.fleet_of(consumer, self.now());
        self.instances_of(&consumer.name).zip(&fleet.instances).any(|((name, row), status)| {
            let has_new_version = match row.versions.get(&rotation.credential) {
                Some(version) => Some(*version) == rotation.to,
                None => consumer.is_enforced_by(name, revision),
            };
            own.is_none_or(|own| own.status.program == status.program)
                && row.follows(&rotation.credential)
                && status.serves(self.now())
                && has_new_version
                && consumer.failures().all(|(other, it)| other != name || it.revision != revision)
        })
    }

    fn start_rollback(&mut self, mut rotation: Rotation, note: Note) -> bool {
        let completed = rotation.completed_stages.without(RotationStage::Drain);
        let Ok((next, completed)) =
            transition(RotationStage::Drain, RotationEvent::AbortRequested, rotation.order, completed)
        else {
            return false;
        };
        rotation.completed_stages = completed;
        self.add_history_entry(&mut rotation, note.clone());
        self.record_credential_finding(&rotation.credential, Kind::RolloutHalted, FINDING_TOPIC, note);
        self.enter_rotation_stage(rotation, next);
        true
    }

    fn can_leave_refused_version(&self, rotation: &Rotation) -> bool {
        let credential = self.credentials().get(&rotation.credential);
        credential.is_some_and(|it| self.revoked_password_before(it).is_none())
            && self.can_return_to_old_version(rotation)
    }

    pub(super) fn can_return_to_old_version(&self, rotation: &Rotation) -> bool {
        let credential = self.credentials().get(&rotation.credential);
        credential.is_some_and(|it| self.reason_to_withhold(it).is_none())
            && rotation.order == RotationOrder::OverlapFirst
            && self.can_watch(rotation)
            && self.must_match_old_version(rotation)
            && (rotation.stage == RotationStage::Drain || self.has_kept_old_version(rotation))
            && self
                .version_in_use(rotation)
                .is_some_and(|old| !hooks::is_leaked(self, &rotation.credential, old))
            && self.why_no_return(rotation).is_none()
            && rotation.history.iter().all(|entry| entry.stage != RotationStage::Rollback)
    }
}

fn is_refused_again(rotation: &Rotation, outcome: &StepOutcome) -> bool {
    let is_refusal = |failure: &StepFailure| failure.kept == Some(KeepReason::NewValueRefused);
    matches!(outcome, StepOutcome::Failed { failure, .. } if is_refusal(failure))
        && rotation.progress.retry.last_failure.as_ref().is_some_and(is_refusal)
}
