//! Starts, advances and aborts rotations. [`crate::process::rotation::transition`] defines the legal transitions;
//! `effects.rs` applies them to the versions.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::Scope,
    apply::{Apply, check, clip, refuse},
    caps,
    level::Level,
    name::{CredentialName, RotationId},
    outcome::{CommandEffect, Outcome},
    process::{
        attempt::{Failure, FailureClass, Job, Liveness, Progress, Retry, StepOutcome, commands::bearable},
        rotation::{Cause, CompletedStages, Event, HistoryEntry, Order, Rotation, Stage, transition},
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

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        check::text("reason", &self.reason, Code::TextRequired)?;
        let mut rotation = state.open_rotation(self.id)?;
        if rotation.stage == Stage::Rollback || rotation.is_reverted() {
            return Ok(CommandEffect::Unchanged);
        }
        let Ok((next, passed)) =
            transition(rotation.stage, Event::AbortRequested, rotation.order, rotation.passed)
        else {
            let message = format!("{} is in `{}` and cannot go back", self.id, rotation.stage.as_str());
            return refuse(Code::PastAbort, message);
        };
        rotation.progress.call_off();
        rotation.passed = passed;
        state.note(&mut rotation, format!("abort asked for: {}", self.reason));
        state.enter(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl Apply for RetryRotation {
    fn object(&self) -> String {
        format!("rotation/{}", self.id)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.scopes_of_rotation(self.id)
    }

    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        let mut rotation = state.open_rotation(self.id)?;
        if rotation.deferred_until.is_some() {
            state.override_deferral(rotation);
            return Ok(CommandEffect::Changed);
        }
        let Ok((next, passed)) =
            transition(rotation.stage, Event::RetryRequested, rotation.order, rotation.passed)
        else {
            let message = format!("{} is in `{}`, not quarantined", self.id, rotation.stage.as_str());
            return refuse(Code::NotQuarantined, message);
        };
        rotation.progress.retry = rotation.progress.retry.reset();
        rotation.refuted = 0;
        rotation.passed = passed;
        state.note(&mut rotation, "asked to go on".to_owned());
        state.enter(rotation, next);
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Starts a rotation of a credential that has none in progress.
    pub(crate) fn start_rotation(
        &mut self,
        credential: &CredentialName,
        cause: Cause,
        order: Order,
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
            stage: Stage::Prepare,
            passed: CompletedStages::default(),
            progress: Progress::default(),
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
        if rotation.retiring.is_empty() && order == Order::OverlapFirst {
            for stage in [Stage::Drain, Stage::Retire, Stage::Sever, Stage::ProveRefused] {
                rotation.passed = rotation.passed.with(stage);
            }
        }
        rotation.stage = order.next(rotation.passed);
        self.credentials.update(credential, |row| row.rotation = Some(id));
        self.write_rotation(rotation);
        self.wait_for_jobs(id);
        id
    }

    pub(crate) fn finish_rotation(&mut self, id: RotationId, outcome: &StepOutcome) -> Outcome {
        let Some(mut rotation) = self.rotations.get(&id).cloned() else { return unknown_rotation(id) };
        if let StepOutcome::Prepared { principal, .. } | StepOutcome::Reserved { principal } = outcome {
            self.check_candidate(&rotation, principal)?;
        }
        if let StepOutcome::Seen { places, .. } = outcome {
            self.note_places(&rotation, places);
        } else if rotation.stage == Stage::Sever && matches!(outcome, StepOutcome::Done { .. }) {
            self.note_places(&rotation, &[]);
        }
        let event = self.persisting(&rotation, self.event_of(&rotation, outcome));
        let stage = rotation.stage;
        let Ok((mut next, mut passed)) = transition(stage, event, rotation.order, rotation.passed) else {
            return refuse(
                Code::OutcomeMismatch,
                format!("that cannot happen while {id} is in `{}`", stage.as_str()),
            );
        };
        let attempt = rotation.progress.attempt.take();
        let awaits_quiet = event == Event::InUse && matches!(outcome, StepOutcome::Done { .. });
        if !awaits_quiet {
            self.remember(&mut rotation, outcome);
        }
        self.apply_outcome(&mut rotation, outcome);
        if stage == Stage::Rollback && rotation.is_reverted() {
            (next, passed) = (Stage::Drain, rotation.passed);
        }
        rotation.progress.retry = if event == Event::AbortRequested {
            self.note(
                &mut rotation,
                "it does not get better by itself: the version before is put back".to_owned(),
            );
            rotation.progress.retry.after_calling_off(None)
        } else if awaits_quiet {
            rotation
                .progress
                .retry
                .waiting(self.now(), self.quiet_remaining(&rotation).min(caps::WATCH_INTERVAL))
        } else {
            self.retry_after(&rotation, outcome, next)
        }
        .with_uncertain_until(attempt.as_ref(), outcome);
        if matches!(event, Event::StillLive { .. } | Event::Unreached) {
            rotation.refuted = rotation.refuted.saturating_add(1);
            if self.level() >= Level::THIRD && next == Stage::Retire {
                rotation.progress.retry =
                    rotation.progress.retry.no_sooner_than(self.now().plus(next_round(rotation.refuted)));
            }
        }
        if event == Event::Drained {
            (rotation.is_acknowledged, rotation.used_by) = (false, String::new());
        }
        rotation.passed = passed;
        self.enter(rotation, next);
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
                self.change_versions(rotation, rotation.to, |version| {
                    version.principal.clone_from(principal);
                    version.sealed = Some(sealed.clone());
                })
            }
            StepOutcome::Done { .. } => self.take_effect(rotation, stage),
            StepOutcome::Seen { places, .. } => {
                self.note_unclosed(rotation, places);
                self.take_effect(rotation, stage);
            }
            StepOutcome::InUse { by, .. } => {
                rotation.used_by = clip(by, caps::TEXT_BYTES).to_owned();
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
    fn persisting(&self, rotation: &Rotation, event: Event) -> Event {
        let must_finish = match rotation.stage {
            Stage::Retire | Stage::Sever | Stage::ProveRefused | Stage::Rollback => true,
            // The target may accept only the new value.
            Stage::Verify | Stage::Publish => rotation.from.is_some() || rotation.cause == Cause::Revoked,
            Stage::Prepare | Stage::Install | Stage::Uncertain => {
                let current = self.credentials.get(&rotation.credential).and_then(|row| row.current);
                // A rotation that a revocation has reordered keeps its original cause.
                let is_reordered = self.level() >= Level::THIRD && rotation.order == Order::RevokeFirst;
                (rotation.cause == Cause::Revoked || is_reordered) && current.is_none()
            }
            Stage::Drain | Stage::Quarantined | Stage::Settled | Stage::Aborted => false,
        };
        if self.level() < Level::SECOND || !must_finish {
            return event;
        }
        match event {
            Event::Failed { class, .. }
                if !class.may_pass()
                    && rotation.progress.retry.spent + 1 >= caps::LASTING_FAILURES
                    && rotation.from.is_some()
                    && transition(rotation.stage, Event::AbortRequested, rotation.order, rotation.passed)
                        .is_ok() =>
            {
                Event::AbortRequested
            }
            Event::Failed { .. } => Event::Failed { class: FailureClass::Unreachable, exhausted: false },
            Event::StillLive { .. } => Event::StillLive { exhausted: false },
            Event::Done
            | Event::Lost
            | Event::Probed(_)
            | Event::Drained
            | Event::Held
            | Event::AbortRequested
            | Event::RetryRequested
            | Event::Reordered
            | Event::Unreached
            | Event::InUse => event,
        }
    }

    /// Moves a rotation into `stage` and applies the effects of entering it.
    pub(crate) fn enter(&mut self, mut rotation: Rotation, stage: Stage) {
        let has_more_to_retire = stage == Stage::Settled && self.take_up_survivors(&mut rotation);
        rotation.stage = if has_more_to_retire { Stage::Drain } else { stage };
        (rotation.job_wait_until, rotation.deferred_until) = (None, None);
        if rotation.stage == Stage::Rollback && self.needs_reverse_overlap(&rotation) {
            rotation.reverting.get_or_insert_default();
        }
        if rotation.stage == Stage::Settled && rotation.is_reverted() {
            rotation.finish_reverse_overlap();
        }
        let (id, stage, credential) = (rotation.id, rotation.stage, rotation.credential.clone());
        if stage == Stage::Drain && !rotation.is_acknowledged {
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
        self.check_waits(id);
        if stage.is_terminal() {
            self.forget_rotations(&credential);
        }
        if stage == Stage::Settled {
            self.rotate_if_exposed(&credential);
        }
    }

    /// When a repair finishes, queues the other versions that are still live for an ordinary drain and retirement.
    /// Returns whether there are any.
    fn take_up_survivors(&self, rotation: &mut Rotation) -> bool {
        let Some(to) = rotation.to else { return false };
        let survivors: Vec<u32> = self
            .versions_of(&rotation.credential)
            .filter(|version| version.state.is_live() && version.number != to)
            .map(|version| version.number)
            .collect();
        if survivors.is_empty() {
            return false;
        }
        rotation.order = Order::OverlapFirst;
        rotation.retiring = survivors;
        rotation.refuted = 0;
        for stage in [Stage::Drain, Stage::Retire, Stage::Sever, Stage::ProveRefused] {
            rotation.passed = rotation.passed.without(stage);
        }
        true
    }

    /// Removes the finished rotations of a credential beyond the newest [`caps::ENDED_ROTATIONS`].
    pub(crate) fn forget_rotations(&mut self, credential: &CredentialName) {
        let old: Vec<RotationId> = self.index.ended_of(credential).skip(caps::ENDED_ROTATIONS).collect();
        for id in old {
            self.rotations.remove(&id);
            self.index.remove_ended(credential, id);
        }
    }

    fn check_candidate(&self, rotation: &Rotation, principal: &str) -> Result<(), Refusal> {
        let credential = self.known_credential(&rotation.credential)?;
        let current = rotation.from.and_then(|from| self.versions.get(&(credential.name.clone(), from)));
        let wanted = credential.strategy.successor_of(current.map(|version| version.principal.as_str()));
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

    fn event_of(&self, rotation: &Rotation, outcome: &StepOutcome) -> Event {
        let is_last_attempt = |count: u32| count.saturating_add(1) >= rotation.policy.max_attempts;
        match outcome {
            StepOutcome::Done { .. } if rotation.stage == Stage::Drain => {
                if self.quiet_remaining(rotation) > Span(0) { Event::InUse } else { Event::Drained }
            }
            StepOutcome::Seen { .. }
                if rotation.stage == Stage::ProveRefused && self.goes_on_trying(rotation) =>
            {
                Event::Unreached
            }
            StepOutcome::Seen { .. } => Event::Done,
            StepOutcome::InUse { .. } => Event::InUse,
            StepOutcome::Prepared { .. }
            | StepOutcome::Reserved { .. }
            | StepOutcome::Issued { .. }
            | StepOutcome::Done { .. } => Event::Done,
            StepOutcome::Failed { failure, .. } => Event::Failed {
                class: failure.class,
                exhausted: is_last_attempt(rotation.progress.retry.spent),
            },
            StepOutcome::Unknown { .. } => Event::Lost,
            StepOutcome::Probed(probed) => Event::Probed(probed.candidate),
            StepOutcome::StillLive { .. } => {
                Event::StillLive { exhausted: is_last_attempt(rotation.refuted) }
            }
        }
    }

    fn retry_after(&self, rotation: &Rotation, outcome: &StepOutcome, next: Stage) -> Retry {
        let (old, now) = (&rotation.progress.retry, self.now());
        match outcome {
            StepOutcome::Failed { failure, retry_after } => old.failed(&bearable(failure), now, *retry_after),
            StepOutcome::StillLive { retry_after, .. } => old.waiting(now, *retry_after),
            StepOutcome::InUse { retry_after, .. } => old.waiting(now, *retry_after),
            StepOutcome::Unknown { message } => {
                let is_probed = next == Stage::Uncertain && next != rotation.stage;
                let retry = old.inconclusive(now, if is_probed { Span(0) } else { old.lost_wait() });
                if self.level() < Level::SECOND {
                    return retry;
                }
                let failure = Failure { class: FailureClass::Retryable, message: message.clone() };
                Retry { last: Some(bearable(&failure)), ..retry }
            }
            StepOutcome::Probed(probed) => match probed.candidate {
                Liveness::Live => old.reset(),
                Liveness::Unknown => old.inconclusive(now, probed.retry_after),
                Liveness::Refused | Liveness::Absent => {
                    Retry { not_before: now.plus(old.lost_wait()), ..old.clone() }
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
    fn remember(&self, rotation: &mut Rotation, outcome: &StepOutcome) {
        let note = outcome.to_string();
        let is_repeat = matches!(outcome, StepOutcome::InUse { .. })
            && rotation.history.last().is_some_and(|last| last.note == clip(&note, caps::TEXT_BYTES));
        if !is_repeat {
            self.note(rotation, note);
        }
    }

    pub(crate) fn note(&self, rotation: &mut Rotation, note: String) {
        if rotation.history.len() >= caps::PASSAGES {
            rotation.history.remove(0);
        }
        let note = clip(&note, caps::TEXT_BYTES).to_owned();
        rotation.history.push(HistoryEntry { at: self.now(), stage: rotation.stage, note });
    }

    pub(crate) fn write_rotation(&mut self, rotation: Rotation) {
        let timer = Timer::Job(Job::Rotation(rotation.id));
        if rotation.stage.is_terminal() {
            self.index.add_ended(&rotation);
        }
        self.timed(timer, |state| state.rotations.put(rotation.id, rotation));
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
pub(in crate::process) fn next_round(refuted: u32) -> Span {
    Span(caps::LOST_WAIT.0 << refuted.min(16)).min(caps::ROUND_WAIT_MAX)
}

pub(crate) fn unknown_rotation<T>(id: RotationId) -> Result<T, Refusal> {
    refuse(Code::UnknownRotation, format!("there is no rotation {id}"))
}
