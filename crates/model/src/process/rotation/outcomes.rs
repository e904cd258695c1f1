//! Applies the outcome of a step to its rotation: derives the event, records the result and schedules the next attempt.
//!
//! - An outcome that does not fit the stage is refused, as is a second candidate or one for an unexpected user.
//! - A rotation never gives up where that would lock users out or leave a revoked login working. This covers retirement,
//!   rollback, verifying and publishing a replacement, and replacing a revoked current version.
//! - Such a step repeats until it succeeds. After `caps::MAX_PERMANENT_FAILURES` failures, one that is not transient
//!   rolls the rotation back if possible. A permanent failure to verify does so at once, unless a rollback was already
//!   tried.
//! - While a renewal is due, preparing and installing give up only on a permanent failure.

use crate::{
    State,
    apply::{refuse, truncate_str},
    caps,
    level::Level,
    name::RotationId,
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{
            FailureClass, Liveness, RetryState, StepFailure, StepOutcome, UnfinishedStep,
            commands::truncate_failure,
        },
        rotation::{
            Rotation, RotationCause, RotationEvent, RotationOrder, RotationStage, commands::unknown_rotation,
            transition,
        },
    },
    refusal::{Code, Refusal},
    sealed::Ciphertext,
    time::Span,
};

impl State {
    pub(crate) fn finish_rotation_step(&mut self, id: RotationId, outcome: &StepOutcome) -> CommandOutcome {
        let Some(mut rotation) = self.rotations().get(&id).cloned() else { return unknown_rotation(id) };
        // The old version may have been used while the checks were failing, so the quiet period starts again. So does
        // the time for which a consumer may fail.
        let has_no_quiet_period = rotation.watch.is_active && rotation.last_used.is_none();
        if (rotation.is_seen_in_use() || has_no_quiet_period) && rotation.progress.retry.count > 0 {
            rotation.watch.resumed_at = Some(self.now());
        }
        if rotation.progress.retry.count > 0 {
            rotation.watch.repeated_failures.restart_count();
        }
        // A retirement waits only for the users that its latest attempt has found.
        if rotation.stage == RotationStage::Retire && self.level() >= Level::SIXTH {
            rotation.used_by.clear();
        }
        self.track_retirement(&mut rotation, outcome);
        if self.roll_back_if_refused(&rotation, outcome) {
            return Ok(CommandEffect::Changed);
        }
        if matches!(outcome, StepOutcome::InUse { .. }) && self.has_fallback_version(&rotation) {
            self.reopen_overlap(rotation, outcome);
        } else if let StepOutcome::Unfinished(UnfinishedStep::StoreRepaired { repairs }) = outcome {
            self.restart_overlap_after_repair(rotation, repairs);
        } else if let StepOutcome::Unfinished(UnfinishedStep::StoreChanged { change }) = outcome {
            self.record_store_change(rotation, change);
        } else if matches!(outcome, StepOutcome::Unfinished(UnfinishedStep::StoresConfirmed)) {
            self.record_stores_confirmed(rotation);
        } else if rotation.has_early_check() {
            self.finish_early_check(rotation, outcome);
        } else {
            return self.advance_rotation(rotation, outcome);
        }
        Ok(CommandEffect::Changed)
    }

    fn advance_rotation(&mut self, mut rotation: Rotation, outcome: &StepOutcome) -> CommandOutcome {
        if let StepOutcome::Prepared { principal, .. } | StepOutcome::Reserved { principal, .. } = outcome {
            self.check_candidate(&rotation, principal)?;
        }
        self.record_places(&mut rotation, outcome);
        // The replicas of an optional consumer may still be waiting after every required consumer has acknowledged.
        if !matches!(outcome, StepOutcome::Failed { .. } | StepOutcome::Unknown { .. }) {
            self.advance_replica_search(&mut rotation, outcome);
        }
        let event = self.prevent_giving_up(&rotation, self.rotation_event_for(&rotation, outcome));
        let (id, stage) = (rotation.id, rotation.stage);
        let Ok((mut next, mut completed)) =
            transition(stage, event, rotation.order, rotation.completed_stages)
        else {
            return refuse(
                Code::OutcomeMismatch,
                format!("that cannot happen while {id} is in `{}`", stage.as_str()),
            );
        };
        let attempt = rotation.progress.attempt.take();
        self.track_target_doubt(&mut rotation, outcome);
        // The check has shown no use of the old version, but the overlap cannot end yet.
        let awaits_quiet = event == RotationEvent::InUse && !matches!(outcome, StepOutcome::InUse { .. });
        if !awaits_quiet {
            self.record_outcome_in_history(&mut rotation, outcome);
        }
        self.apply_outcome(&mut rotation, outcome);
        if stage == RotationStage::Rollback && rotation.is_reverted() {
            (next, completed) = (RotationStage::Drain, rotation.completed_stages);
        }
        if event == RotationEvent::Irreversible && self.must_drain_after_failed_rollback(&rotation) {
            (next, completed) = (RotationStage::Drain, completed.without(RotationStage::Drain));
            if let Some(old) =
                rotation.from.and_then(|it| self.versions().get(&(rotation.credential.clone(), it)))
            {
                let note = note!(UnchangedLoginRefused, old.principal);
                self.add_history_entry(&mut rotation, note);
            }
        }
        rotation.progress.retry = if event == RotationEvent::AbortRequested {
            self.add_history_entry(&mut rotation, note!(FailurePersists));
            rotation.progress.retry.after_cancelling(None)
        } else if awaits_quiet {
            rotation.progress.retry.reset_with_delay(self.now(), self.watch_pause(&rotation))
        } else if event == RotationEvent::Unfinished
            && let Some(pause) = outcome.repeat_after()
        {
            rotation.progress.retry.reset_with_delay(self.now(), pause)
        } else {
            self.rotation_retry(&rotation, outcome, next)
        }
        .with_uncertain_until(attempt.as_ref(), outcome);
        self.await_lost_ending(&mut rotation, attempt.as_ref(), outcome);
        if matches!(event, RotationEvent::StillLive { .. } | RotationEvent::PlaceUnreachable) {
            rotation.failed_retirements = rotation.failed_retirements.saturating_add(1);
            if next == RotationStage::Retire {
                self.delay_repeated_retirement(&mut rotation);
            }
        }
        if event == RotationEvent::Drained {
            (rotation.is_acknowledged, rotation.used_by) = (false, String::new());
        }
        rotation.completed_stages = completed;
        self.roll_back_despite_stores(&mut rotation, outcome);
        let next = self.repeat_early_ending(&mut rotation, next);
        self.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }

    /// With two users, a rollback fails if someone else has locked the old one. That user may still have open sessions, so
    /// consumers get the overlap to switch.
    fn must_drain_after_failed_rollback(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        let credential = self.credentials().get(&rotation.credential);
        rotation.completed_stages.contains(RotationStage::Publish)
            && credential.is_some_and(|row| row.strategy.usernames().len() > 1)
    }

    fn delay_repeated_retirement(&self, rotation: &mut Rotation) {
        if self.level() < Level::THIRD {
            return;
        }
        let retry_at = self.now().plus(retire_backoff(rotation.failed_retirements));
        rotation.progress.retry.not_before = rotation.progress.retry.not_before.max(retry_at);
    }

    pub(super) fn apply_outcome(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let stage = rotation.stage;
        match outcome {
            StepOutcome::Prepared { principal, sealed } => {
                self.add_candidate(rotation, principal, Some(sealed.clone()))
            }
            StepOutcome::Reserved { principal, foreign_keys } => {
                rotation.foreign_keys.clone_from(foreign_keys);
                self.add_candidate(rotation, principal, None);
            }
            StepOutcome::Issued { principal, sealed, expires, .. } => {
                self.record_issue_time(rotation);
                if self.credentials().get(&rotation.credential).is_some_and(|row| row.placeholder.is_some()) {
                    self.set_placeholder(&rotation.credential, None);
                }
                self.update_versions(rotation, rotation.to, |version| {
                    version.principal.clone_from(principal);
                    version.sealed = Some(sealed.clone());
                    version.times.expires = *expires;
                })
            }
            StepOutcome::Done { .. } => self.apply_stage_effects(rotation, stage),
            // The result is provisional, so the candidate does not count as verified yet.
            StepOutcome::Observed { .. }
                if stage == RotationStage::Verify && outcome.repeat_after().is_some() => {}
            StepOutcome::Observed { places, has_unseen_clients, .. } => {
                rotation.has_unseen_clients |= *has_unseen_clients;
                self.raise_inherited_login_findings(rotation, places);
                self.apply_stage_effects(rotation, stage);
            }
            StepOutcome::InUse { by, .. } => {
                rotation.used_by = truncate_str(by, caps::TEXT_BYTES).to_owned();
                self.record_old_version_used(rotation);
            }
            StepOutcome::Unfinished(UnfinishedStep::Placeholder(key)) => {
                self.set_placeholder(&rotation.credential, Some(key.clone()));
            }
            StepOutcome::Unfinished(UnfinishedStep::Irreversible) => {
                (rotation.reverting, rotation.is_rollback_forced) = (None, false);
                self.report_failed_rollback(rotation);
            }
            StepOutcome::Unfinished(UnfinishedStep::OtherRights { difference }) => {
                self.report_unexpected_rights(rotation, difference)
            }
            StepOutcome::Failed { .. } | StepOutcome::Unknown { .. } if stage == RotationStage::Publish => {
                self.publish_despite_stores(rotation)
            }
            StepOutcome::Unfinished(
                UnfinishedStep::Waiting { .. }
                | UnfinishedStep::StoreChanged { .. }
                | UnfinishedStep::StoreRepaired { .. }
                | UnfinishedStep::StoresConfirmed
                | UnfinishedStep::Overwritten
                | UnfinishedStep::LeftOut
                | UnfinishedStep::Grant(_),
            )
            | StepOutcome::Failed { .. }
            | StepOutcome::Unknown { .. }
            | StepOutcome::Probed(_)
            | StepOutcome::StillLive { .. } => {}
        }
    }

    fn record_issue_time(&self, rotation: &mut Rotation) {
        if self.level() < Level::SIXTH {
            return;
        }
        rotation.issued_at = self.backup_progress().is_some().then_some(self.now());
    }

    fn record_old_version_used(&mut self, rotation: &mut Rotation) {
        // `last_used` starts a quiet period, but each check before a retirement covers a whole one by itself.
        if self.level() < Level::FOURTH || rotation.stage == RotationStage::Retire {
            return;
        }
        let now = self.now();
        rotation.last_used = Some(now);
        // With several old versions, it is not known which of them was used.
        if let [only] = rotation.retiring[..] {
            self.update_versions(rotation, [only], |version| version.times.last_used = Some(now));
        }
    }

    /// Adjusts `event` where giving up would lock users out or leave a revoked login working. The rotation then rolls back,
    /// or repeats the step until it succeeds: a failure of the class `Unreachable` never leads to quarantine.
    fn prevent_giving_up(&self, rotation: &Rotation, event: RotationEvent) -> RotationEvent {
        if self.must_retry_renewal(rotation, event) {
            return RotationEvent::Failed { class: FailureClass::Unreachable, exhausted: false };
        }
        if !self.must_finish_stage(rotation) {
            return event;
        }
        match event {
            RotationEvent::Failed { class, .. } if self.must_roll_back_after(rotation, class) => {
                RotationEvent::AbortRequested
            }
            RotationEvent::Failed { .. } => {
                RotationEvent::Failed { class: FailureClass::Unreachable, exhausted: false }
            }
            RotationEvent::StillLive { .. } => RotationEvent::StillLive { exhausted: false },
            RotationEvent::Done
            | RotationEvent::Lost
            | RotationEvent::Probed(_)
            | RotationEvent::Drained
            | RotationEvent::Held
            | RotationEvent::AbortRequested
            | RotationEvent::RetryRequested
            | RotationEvent::Reordered
            | RotationEvent::PlaceUnreachable
            | RotationEvent::Unfinished
            | RotationEvent::Irreversible
            | RotationEvent::Overwritten
            | RotationEvent::InUse => event,
        }
    }

    fn must_finish_stage(&self, rotation: &Rotation) -> bool {
        if self.may_give_up_below_level_3(rotation) {
            return false;
        }
        match rotation.stage {
            RotationStage::Retire
            | RotationStage::Sever
            | RotationStage::ProveRefused
            | RotationStage::Rollback => true,
            // The target may accept only the new value.
            RotationStage::Verify | RotationStage::Publish => {
                rotation.from.is_some() || rotation.cause == RotationCause::Revoked
            }
            RotationStage::Prepare | RotationStage::Install | RotationStage::Uncertain => {
                // A rotation that a revocation has reordered keeps its original cause.
                let is_replacement =
                    rotation.cause == RotationCause::Revoked || rotation.order == RotationOrder::RevokeFirst;
                is_replacement
                    && self.credentials().get(&rotation.credential).is_none_or(|row| row.current.is_none())
            }
            RotationStage::Distribute
            | RotationStage::Drain
            | RotationStage::Quarantined
            | RotationStage::Settled
            | RotationStage::Aborted => false,
        }
    }

    /// Whether the failure is not expected to go away, and there is an old version to return to.
    fn must_roll_back_after(&self, rotation: &Rotation, class: FailureClass) -> bool {
        let is_lasting = rotation.progress.retry.counted_failures + 1 >= caps::MAX_PERMANENT_FAILURES
            || (class == FailureClass::Permanent && self.may_roll_back_at_once(rotation));
        let abort = transition(
            rotation.stage,
            RotationEvent::AbortRequested,
            rotation.order,
            rotation.completed_stages,
        );
        !class.is_transient() && is_lasting && rotation.from.is_some() && abort.is_ok()
    }

    /// Only the first rollback is immediate. One that cannot restore the old version leads back to `verify`, so the two
    /// stages would otherwise alternate without a pause.
    fn may_roll_back_at_once(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        rotation.stage == RotationStage::Verify
            && rotation.history.iter().all(|entry| entry.stage != RotationStage::Rollback)
    }

    /// Whether a candidate that the target keeps refusing should be installed again. This is tried only once within the
    /// retained history, so that a target that never accepts the candidate is reported as failing.
    #[must_use]
    pub fn may_install_again(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.stage == RotationStage::Verify
            && rotation.progress.retry.counted_failures + 1 >= caps::MAX_PERMANENT_FAILURES
            && !self.was_installed_again(rotation)
    }

    /// Whether the rotation is verifying a candidate that it had to install a second time.
    #[must_use]
    pub fn was_installed_again(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        let stages = || rotation.history.iter().map(|entry| entry.stage);
        rotation.stage == RotationStage::Verify
            && stages().zip(stages().skip(1)).any(|it| it == (RotationStage::Verify, RotationStage::Install))
    }

    /// A renewal that is due gives up only where a retry cannot help.
    fn must_retry_renewal(&self, rotation: &Rotation, event: RotationEvent) -> bool {
        matches!(rotation.stage, RotationStage::Prepare | RotationStage::Install | RotationStage::Uncertain)
            && matches!(event, RotationEvent::Failed { class, .. } if class != FailureClass::Permanent)
            && self.is_renewal_due(&rotation.credential)
    }

    fn check_candidate(&self, rotation: &Rotation, principal: &str) -> Result<(), Refusal> {
        let credential = self.require_credential(&rotation.credential)?;
        let expected = credential.strategy.next_username(self.former_user(rotation));
        // Only the target can show which user a value that a restore has lost belongs to, so the worker picks the user.
        let is_free_choice =
            self.replaces_lost_value(rotation) && credential.strategy.usernames().contains(&principal);
        let is_wrong_user = expected != principal && !is_free_choice;
        if rotation.to.is_some() || is_wrong_user {
            let message =
                format!("the candidate of {} must be one new version for user `{expected}`", rotation.id);
            return refuse(Code::OutcomeMismatch, message);
        }
        Ok(())
    }

    fn add_candidate(&mut self, rotation: &mut Rotation, principal: &str, sealed: Option<Ciphertext>) {
        rotation.follows_lost_value = self.replaces_lost_value(rotation);
        rotation.has_restored_candidate = false;
        rotation.to = Some(self.add_version(&rotation.credential, principal, sealed));
    }

    fn rotation_event_for(&self, rotation: &Rotation, outcome: &StepOutcome) -> RotationEvent {
        let is_last_attempt = |count: u32| count.saturating_add(1) >= rotation.policy.max_attempts;
        match outcome {
            StepOutcome::Done { .. } | StepOutcome::Observed { .. }
                if rotation.stage == RotationStage::Drain =>
            {
                if self.quiet_remaining(rotation) > Span(0)
                    || self.awaits_first_use(rotation)
                    || self.blocking_hold(rotation).is_some()
                {
                    RotationEvent::InUse
                } else {
                    RotationEvent::Drained
                }
            }
            StepOutcome::Observed { .. } if rotation.stage == RotationStage::ProveRefused => {
                self.event_after_proof(rotation)
            }
            // An abort leaves further tests to a follow-up rotation.
            StepOutcome::Observed { .. }
                if outcome.repeat_after().is_some() && rotation.stage != RotationStage::Rollback =>
            {
                RotationEvent::Unfinished
            }
            StepOutcome::Observed { .. } => RotationEvent::Done,
            StepOutcome::InUse { .. } if rotation.stage == RotationStage::Retire => RotationEvent::Unfinished,
            StepOutcome::InUse { .. } => RotationEvent::InUse,
            StepOutcome::Unfinished(UnfinishedStep::Irreversible) => RotationEvent::Irreversible,
            StepOutcome::Unfinished(UnfinishedStep::Overwritten) => RotationEvent::Overwritten,
            StepOutcome::Unfinished(_) => RotationEvent::Unfinished,
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. } => RotationEvent::Done,
            StepOutcome::Failed { failure, .. } => RotationEvent::Failed {
                class: failure.class,
                exhausted: is_last_attempt(rotation.progress.retry.counted_failures),
            },
            StepOutcome::Unknown { .. } => RotationEvent::Lost,
            StepOutcome::Probed(probed) => RotationEvent::Probed(probed.candidate),
            StepOutcome::StillLive { .. } => {
                RotationEvent::StillLive { exhausted: is_last_attempt(rotation.failed_retirements) }
            }
        }
    }

    pub(super) fn rotation_retry(
        &self,
        rotation: &Rotation,
        outcome: &StepOutcome,
        next: RotationStage,
    ) -> RetryState {
        let (old, now) = (&rotation.progress.retry, self.now());
        match outcome {
            StepOutcome::Failed { failure, retry_after } => {
                let pause = self.pause_after_failure(rotation, failure, *retry_after);
                old.after_failure(&truncate_failure(failure), now, pause)
            }
            StepOutcome::StillLive { retry_after, .. } => old.reset_with_delay(now, *retry_after),
            StepOutcome::InUse { retry_after, .. }
            | StepOutcome::Unfinished(UnfinishedStep::Waiting { retry_after, .. }) => {
                old.reset_with_delay(now, *retry_after)
            }
            StepOutcome::Unknown { message } => {
                let starts_probing = next == RotationStage::Uncertain && next != rotation.stage;
                let delay = if starts_probing { Span(0) } else { old.lost_attempt_backoff() };
                self.with_unknown_as_failure(old.after_inconclusive(now, delay), message)
            }
            StepOutcome::Probed(probed) => match probed.candidate {
                Liveness::Live => old.reset(),
                Liveness::Unknown => old.after_inconclusive(now, probed.retry_after),
                Liveness::Refused | Liveness::Absent => {
                    RetryState { not_before: now.plus(old.lost_attempt_backoff()), ..old.clone() }
                }
            },
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. }
            | StepOutcome::Unfinished(_)
            | StepOutcome::Observed { .. } => old.reset(),
        }
    }

    /// Stores an unknown outcome as the last failure.
    fn with_unknown_as_failure(&self, retry: RetryState, message: &Note) -> RetryState {
        if self.level() < Level::SECOND {
            return retry;
        }
        let failure = StepFailure {
            class: FailureClass::Retryable,
            message: message.clone(),
            is_at_store: false,
            has_partial_login: false,
            kept: None,
        };
        RetryState { last_failure: Some(truncate_failure(&failure)), ..retry }
    }

    /// Adds the outcome to the history, unless the step is still in progress and its previous entry says the same.
    fn record_outcome_in_history(&self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let note = outcome.note().bounded_for(self.level());
        let goes_on = matches!(outcome, StepOutcome::InUse { .. } | StepOutcome::Unfinished(_))
            || outcome.repeat_after().is_some();
        let is_repeat = goes_on && rotation.history.last().is_some_and(|last| last.note == note);
        if !is_repeat {
            self.add_history_entry(rotation, note);
        }
        if let (StepOutcome::StillLive { .. }, Some(entry)) = (outcome, rotation.history.last_mut()) {
            entry.is_still_live = self.level() >= Level::FIFTH;
        }
    }
}

/// The delay before retiring an old version again. It backs off because every round writes to the log and the target.
pub(super) fn retire_backoff(failed_retirements: u32) -> Span {
    // The number of doublings is limited so that the shift cannot overflow.
    Span(caps::LOST_ATTEMPT_BACKOFF.0 << failed_retirements.min(16)).min(caps::RETIRE_BACKOFF_MAX)
}
