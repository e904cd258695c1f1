//! Starts, advances and aborts rotations. [`crate::process::rotation::transition`] defines the legal transitions;
//! `effects.rs` applies them to the versions.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse, truncate_str},
    caps,
    level::Level,
    name::{CredentialName, RotationId},
    outcome::{CommandEffect, CommandOutcome},
    process::{
        attempt::{
            FailureClass, Job, Liveness, RetryState, StepFailure, StepOutcome, StepProgress,
            commands::truncate_failure,
        },
        rotation::{
            CompletedStages, HistoryEntry, Rotation, RotationCause, RotationEvent, RotationOrder,
            RotationStage, transition,
        },
    },
    refusal::{Code, Refusal},
    resource::schedule::RotationPolicy,
    sealed::Ciphertext,
    state::Timer,
    time::Span,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortRotation {
    pub id: RotationId,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryRotation {
    pub id: RotationId,
}

impl Apply for AbortRotation {
    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let mut rotation = state.open_rotation(self.id)?;
        if rotation.stage == RotationStage::Rollback || rotation.is_reverted() {
            return Ok(CommandEffect::Unchanged);
        }
        let Ok((next, passed)) =
            transition(rotation.stage, RotationEvent::AbortRequested, rotation.order, rotation.passed)
        else {
            let message = format!("{} is in `{}` and cannot go back", self.id, rotation.stage.as_str());
            return refuse(Code::PastAbort, message);
        };
        rotation.progress.cancel_attempt();
        rotation.passed = passed;
        state.add_history_entry(&mut rotation, format!("abort asked for: {}", self.reason));
        state.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RetryRotation {
    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> CommandOutcome {
        let mut rotation = state.open_rotation(self.id)?;
        if rotation.deferred_until.is_some() {
            state.override_deferral(rotation);
            return Ok(CommandEffect::Changed);
        }
        let Ok((next, passed)) =
            transition(rotation.stage, RotationEvent::RetryRequested, rotation.order, rotation.passed)
        else {
            let message = format!("{} is in `{}`, not quarantined", self.id, rotation.stage.as_str());
            return refuse(Code::NotQuarantined, message);
        };
        rotation.progress.retry = rotation.progress.retry.reset();
        rotation.refuted = 0;
        rotation.passed = passed;
        state.add_history_entry(&mut rotation, "asked to go on".to_owned());
        state.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Starts a rotation of a credential that has none in progress.
    pub(crate) fn start_rotation(
        &mut self,
        credential: &CredentialName,
        cause: RotationCause,
        order: RotationOrder,
        policy: RotationPolicy,
    ) -> RotationId {
        self.counters.rotations += 1;
        let id = RotationId(self.counters.rotations);
        let from = self.credentials.get(credential).and_then(|row| row.current);
        let retiring: Vec<u32> = from.into_iter().collect();
        let mut rotation = Rotation {
            id,
            credential: credential.clone(),
            cause,
            order,
            from,
            to: None,
            retiring,
            stage: RotationStage::Prepare,
            passed: CompletedStages::default(),
            progress: StepProgress::default(),
            refuted: 0,
            published_revision: None,
            drain_until: None,
            policy,
            started: self.now(),
            ended: None,
            history: Vec::new(),
            overlap_min: self.overlap_min_of(credential),
            held_until: None,
            is_acknowledged: false,
            used_by: String::new(),
            inherited: Vec::new(),
            job_wait_until: None,
            target_change: self.initial_target_change(credential),
            deferred_until: None,
            last_used: None,
            reverting: None,
            is_closing_gate_connections: false,
        };
        if rotation.retiring.is_empty() && order == RotationOrder::OverlapFirst {
            for stage in [
                RotationStage::Drain,
                RotationStage::Retire,
                RotationStage::Sever,
                RotationStage::ProveRefused,
            ] {
                rotation.passed = rotation.passed.with(stage);
            }
        }
        rotation.stage = order.next_stage(rotation.passed);
        self.credentials.update(credential, |row| row.rotation = Some(id));
        self.write_rotation(rotation);
        self.update_job_wait(id);
        id
    }

    pub(crate) fn finish_rotation_step(&mut self, id: RotationId, outcome: &StepOutcome) -> CommandOutcome {
        let Some(mut rotation) = self.rotations.get(&id).cloned() else { return unknown_rotation(id) };
        if let StepOutcome::Prepared { principal, .. } | StepOutcome::Reserved { principal } = outcome {
            self.check_candidate(&rotation, principal)?;
        }
        if let StepOutcome::Seen { places, .. } = outcome {
            self.record_place_statuses(&rotation, places);
        } else if rotation.stage == RotationStage::Sever && matches!(outcome, StepOutcome::Done { .. }) {
            self.record_place_statuses(&rotation, &[]);
        }
        let event = self.prevent_giving_up(&rotation, self.rotation_event_for(&rotation, outcome));
        let stage = rotation.stage;
        let Ok((mut next, mut passed)) = transition(stage, event, rotation.order, rotation.passed) else {
            return refuse(
                Code::OutcomeMismatch,
                format!("that cannot happen while {id} is in `{}`", stage.as_str()),
            );
        };
        let attempt = rotation.progress.attempt.take();
        let awaits_quiet = event == RotationEvent::InUse && matches!(outcome, StepOutcome::Done { .. });
        if !awaits_quiet {
            self.record_outcome_in_history(&mut rotation, outcome);
        }
        self.apply_outcome(&mut rotation, outcome);
        if stage == RotationStage::Rollback && rotation.is_reverted() {
            (next, passed) = (RotationStage::Drain, rotation.passed);
        }
        rotation.progress.retry = if event == RotationEvent::AbortRequested {
            self.add_history_entry(
                &mut rotation,
                "it does not get better by itself: the version before is put back".to_owned(),
            );
            rotation.progress.retry.after_cancelling(None)
        } else if awaits_quiet {
            rotation
                .progress
                .retry
                .reset_with_delay(self.now(), self.quiet_remaining(&rotation).min(caps::WATCH_INTERVAL))
        } else {
            self.rotation_retry(&rotation, outcome, next)
        }
        .with_uncertain_until(attempt.as_ref(), outcome);
        if matches!(event, RotationEvent::StillLive { .. } | RotationEvent::PlaceUnreachable) {
            rotation.refuted = rotation.refuted.saturating_add(1);
            if self.level() >= Level::THIRD && next == RotationStage::Retire {
                rotation.progress.retry =
                    rotation.progress.retry.no_sooner_than(self.now().plus(retire_backoff(rotation.refuted)));
            }
        }
        if event == RotationEvent::Drained {
            (rotation.is_acknowledged, rotation.used_by) = (false, String::new());
        }
        rotation.passed = passed;
        self.enter_rotation_stage(rotation, next);
        Ok(CommandEffect::Changed)
    }

    fn apply_outcome(&mut self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let stage = rotation.stage;
        match outcome {
            StepOutcome::Prepared { principal, sealed } => {
                self.add_candidate(rotation, principal, Some(sealed.clone()))
            }
            StepOutcome::Reserved { principal } => self.add_candidate(rotation, principal, None),
            StepOutcome::Issued { principal, sealed } => {
                self.update_versions(rotation, rotation.to, |version| {
                    version.principal.clone_from(principal);
                    version.sealed = Some(sealed.clone());
                })
            }
            StepOutcome::Done { .. } => self.apply_stage_effects(rotation, stage),
            StepOutcome::Seen { places, .. } => {
                self.raise_inherited_login_findings(rotation, places);
                self.apply_stage_effects(rotation, stage);
            }
            StepOutcome::InUse { by, .. } => {
                rotation.used_by = truncate_str(by, caps::TEXT_BYTES).to_owned();
                rotation.last_used = (self.level() >= Level::FOURTH).then_some(self.now());
            }
            StepOutcome::Failed { .. }
            | StepOutcome::Unknown { .. }
            | StepOutcome::Probed(_)
            | StepOutcome::StillLive { .. } => {}
        }
    }

    /// Adjusts `event` where giving up would lock users out or leave a revoked login working. The step then repeats
    /// until it succeeds, or the rotation rolls back.
    fn prevent_giving_up(&self, rotation: &Rotation, event: RotationEvent) -> RotationEvent {
        let must_finish = match rotation.stage {
            RotationStage::Retire
            | RotationStage::Sever
            | RotationStage::ProveRefused
            | RotationStage::Rollback => true,
            // The target may accept only the new value.
            RotationStage::Verify | RotationStage::Publish => {
                rotation.from.is_some() || rotation.cause == RotationCause::Revoked
            }
            RotationStage::Prepare | RotationStage::Install | RotationStage::Uncertain => {
                let current = self.credentials.get(&rotation.credential).and_then(|row| row.current);
                // A rotation that a revocation has reordered keeps its original cause.
                let is_reordered =
                    self.level() >= Level::THIRD && rotation.order == RotationOrder::RevokeFirst;
                (rotation.cause == RotationCause::Revoked || is_reordered) && current.is_none()
            }
            RotationStage::Drain
            | RotationStage::Quarantined
            | RotationStage::Settled
            | RotationStage::Aborted => false,
        };
        if self.level() < Level::SECOND || !must_finish {
            return event;
        }
        match event {
            RotationEvent::Failed { class, .. }
                if !class.is_transient()
                    && rotation.progress.retry.spent + 1 >= caps::MAX_PERMANENT_FAILURES
                    && rotation.from.is_some()
                    && transition(
                        rotation.stage,
                        RotationEvent::AbortRequested,
                        rotation.order,
                        rotation.passed,
                    )
                    .is_ok() =>
            {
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
            | RotationEvent::InUse => event,
        }
    }

    /// Moves a rotation into `stage` and applies the effects of entering it.
    pub(crate) fn enter_rotation_stage(&mut self, mut rotation: Rotation, stage: RotationStage) {
        let has_more_to_retire =
            stage == RotationStage::Settled && self.queue_remaining_versions(&mut rotation);
        rotation.stage = if has_more_to_retire { RotationStage::Drain } else { stage };
        (rotation.job_wait_until, rotation.deferred_until) = (None, None);
        if rotation.stage == RotationStage::Rollback && self.needs_reverse_overlap(&rotation) {
            rotation.reverting.get_or_insert_default();
        }
        if rotation.stage == RotationStage::Settled && rotation.is_reverted() {
            rotation.finish_reverse_overlap();
        }
        let (id, stage, credential) = (rotation.id, rotation.stage, rotation.credential.clone());
        if stage == RotationStage::Drain && !rotation.is_acknowledged {
            rotation.drain_until = Some(self.now().plus(rotation.policy.overlap_max));
            rotation.is_closing_gate_connections = false;
            rotation.held_until =
                (rotation.overlap_min > Span(0)).then(|| self.now().plus(rotation.overlap_min));
        }
        if stage.is_terminal() {
            rotation.ended = Some(self.now());
            self.credentials.update(&credential, |row| {
                row.rotation = row.rotation.filter(|open| *open != id);
                row.owed = row.owed.filter(|open| *open != id);
            });
        }
        self.write_rotation(rotation);
        self.recheck_rotation_waits(id);
        if stage.is_terminal() {
            self.prune_finished_rotations(&credential);
        }
        if stage == RotationStage::Settled {
            self.rotate_if_exposed(&credential);
        }
    }

    /// When a repair finishes, queues the other versions that are still live for an ordinary drain and retirement.
    /// Returns whether there are any.
    fn queue_remaining_versions(&self, rotation: &mut Rotation) -> bool {
        let Some(to) = rotation.to else { return false };
        let survivors: Vec<u32> = self
            .versions_of(&rotation.credential)
            .filter(|version| version.state.is_live() && version.number != to)
            .map(|version| version.number)
            .collect();
        if survivors.is_empty() {
            return false;
        }
        rotation.order = RotationOrder::OverlapFirst;
        rotation.retiring = survivors;
        rotation.refuted = 0;
        for stage in
            [RotationStage::Drain, RotationStage::Retire, RotationStage::Sever, RotationStage::ProveRefused]
        {
            rotation.passed = rotation.passed.without(stage);
        }
        true
    }

    /// Removes the finished rotations of a credential beyond the newest [`caps::MAX_ENDED_ROTATIONS`].
    pub(crate) fn prune_finished_rotations(&mut self, credential: &CredentialName) {
        let old: Vec<RotationId> =
            self.index.ended_rotations_of(credential).skip(caps::MAX_ENDED_ROTATIONS).collect();
        for id in old {
            self.rotations.remove(&id);
            self.index.remove_ended_rotation(credential, id);
        }
    }

    fn check_candidate(&self, rotation: &Rotation, principal: &str) -> Result<(), Refusal> {
        let credential = self.require_credential(&rotation.credential)?;
        let current = rotation.from.and_then(|from| self.versions.get(&(credential.name.clone(), from)));
        let wanted = credential.strategy.next_username(current.map(|version| version.principal.as_str()));
        if rotation.to.is_some() || wanted != principal {
            let message =
                format!("the candidate of {} must be one new version for user `{wanted}`", rotation.id);
            return refuse(Code::OutcomeMismatch, message);
        }
        Ok(())
    }

    fn add_candidate(&mut self, rotation: &mut Rotation, principal: &str, sealed: Option<Ciphertext>) {
        rotation.to = Some(self.add_version(&rotation.credential, principal, sealed));
    }

    fn rotation_event_for(&self, rotation: &Rotation, outcome: &StepOutcome) -> RotationEvent {
        let is_last_attempt = |count: u32| count.saturating_add(1) >= rotation.policy.max_attempts;
        match outcome {
            StepOutcome::Done { .. } if rotation.stage == RotationStage::Drain => {
                if self.quiet_remaining(rotation) > Span(0) {
                    RotationEvent::InUse
                } else {
                    RotationEvent::Drained
                }
            }
            StepOutcome::Seen { .. }
                if rotation.stage == RotationStage::ProveRefused && self.must_retry_retirement(rotation) =>
            {
                RotationEvent::PlaceUnreachable
            }
            StepOutcome::Seen { .. } => RotationEvent::Done,
            StepOutcome::InUse { .. } => RotationEvent::InUse,
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. } => RotationEvent::Done,
            StepOutcome::Failed { failure, .. } => RotationEvent::Failed {
                class: failure.class,
                exhausted: is_last_attempt(rotation.progress.retry.spent),
            },
            StepOutcome::Unknown { .. } => RotationEvent::Lost,
            StepOutcome::Probed(probed) => RotationEvent::Probed(probed.candidate),
            StepOutcome::StillLive { .. } => {
                RotationEvent::StillLive { exhausted: is_last_attempt(rotation.refuted) }
            }
        }
    }

    fn rotation_retry(&self, rotation: &Rotation, outcome: &StepOutcome, next: RotationStage) -> RetryState {
        let (old, now) = (&rotation.progress.retry, self.now());
        match outcome {
            StepOutcome::Failed { failure, retry_after } => {
                old.after_failure(&truncate_failure(failure), now, *retry_after)
            }
            StepOutcome::StillLive { retry_after, .. } => old.reset_with_delay(now, *retry_after),
            StepOutcome::InUse { retry_after, .. } => old.reset_with_delay(now, *retry_after),
            StepOutcome::Unknown { message } => {
                let is_probed = next == RotationStage::Uncertain && next != rotation.stage;
                let retry =
                    old.after_inconclusive(now, if is_probed { Span(0) } else { old.lost_attempt_backoff() });
                if self.level() < Level::SECOND {
                    return retry;
                }
                let failure = StepFailure { class: FailureClass::Retryable, message: message.clone() };
                RetryState { last: Some(truncate_failure(&failure)), ..retry }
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
            | StepOutcome::Seen { .. } => old.reset(),
        }
    }

    /// Adds the outcome to the history. An identical `InUse` outcome is not repeated.
    fn record_outcome_in_history(&self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let note = outcome.to_string();
        let is_repeat = matches!(outcome, StepOutcome::InUse { .. })
            && rotation.history.last().is_some_and(|last| last.note == truncate_str(&note, caps::TEXT_BYTES));
        if !is_repeat {
            self.add_history_entry(rotation, note);
        }
    }

    pub(crate) fn add_history_entry(&self, rotation: &mut Rotation, note: String) {
        if rotation.history.len() >= caps::MAX_ROTATION_HISTORY {
            rotation.history.remove(0);
        }
        let note = truncate_str(&note, caps::TEXT_BYTES).to_owned();
        rotation.history.push(HistoryEntry { at: self.now(), stage: rotation.stage, note });
    }

    pub(crate) fn write_rotation(&mut self, rotation: Rotation) {
        let timer = Timer::Job(Job::Rotation(rotation.id));
        if rotation.stage.is_terminal() {
            self.index.add_ended_rotation(&rotation);
        }
        self.write_with_timer(timer, |state| state.rotations.put(rotation.id, rotation));
    }

    pub(in crate::process) fn open_rotation(&self, id: RotationId) -> Result<Rotation, Refusal> {
        match self.rotations.get(&id) {
            None => unknown_rotation(id),
            Some(rotation) if rotation.stage.is_terminal() => {
                refuse(Code::RotationEnded, format!("{id} has ended as `{}`", rotation.stage.as_str()))
            }
            Some(rotation) => Ok(rotation.clone()),
        }
    }
}

/// The delay before retiring an old version again. It backs off because every round writes to the log and the target.
pub(in crate::process) fn retire_backoff(refuted: u32) -> Span {
    Span(caps::LOST_ATTEMPT_BACKOFF.0 << refuted.min(16)).min(caps::RETIRE_BACKOFF_MAX)
}

pub(crate) fn unknown_rotation<T>(id: RotationId) -> Result<T, Refusal> {
    refuse(Code::UnknownRotation, format!("there is no rotation {id}"))
}
