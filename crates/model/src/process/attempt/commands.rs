//! Begins, finishes, times out and cancels attempts. A worker commits its intent, acts, and then commits the outcome
//! with the fencing number that the intent was assigned.

use serde::{Deserialize, Serialize};

use super::{Attempt, PlaceStatus, Step, StepFailure, StepOutcome, UnfinishedStep};
use crate::{
    Actor, State,
    apply::{Apply, refuse},
    caps,
    hooks::{self, CoreEvent},
    level::Level,
    mutations::{Mutation, is_mutated},
    name::NodeId,
    note::Note,
    outcome::{CommandEffect, CommandOutcome},
    process::{Job, JobProcess, attempt::UsageMeasurement},
    refusal::{Code, Refusal},
    stored,
};

/// Records a worker's intent to attempt a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginAttempt {
    pub job: Job,
    pub step: Step,
    pub node: NodeId,
    /// The usage of a lease's login. It is committed with the intent to remove the login, so a crash cannot lose it.
    pub measured: Option<Box<UsageMeasurement>>,
}

/// Records the outcome of an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishAttempt {
    pub job: Job,
    /// The fencing number that was assigned when the attempt began.
    pub fence: u64,
    pub outcome: StepOutcome,
    /// Also begins the job's next step on this node, if the step is ready and assigned to it. The effect is then
    /// [`CommandEffect::Begun`].
    #[serde(default, skip_serializing_if = "stored::is_default", with = "stored::level_4")]
    pub begin_next_on: Option<NodeId>,
}

impl Apply for BeginAttempt {
    fn object(&self) -> String {
        self.job.audit_object()
    }

    fn detail(&self) -> String {
        format!("{} on {}", self.step.as_str(), self.node)
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let job = self.job;
        let process = state.job_process(job).ok_or_else(|| State::unknown_job(job))?;
        let Some(step) = process.step() else {
            return refuse(Code::WrongStep, format!("{job} needs no work now"));
        };
        if step != self.step {
            let (expected, actual) = (step.as_str(), self.step.as_str());
            return refuse(Code::WrongStep, format!("{job} needs `{expected}` now, not `{actual}`"));
        }
        if !step.is_check_only() {
            state.check_restore_confirmed(step.as_str())?;
        }
        let progress = process.progress();
        if let Some(attempt) = &progress.attempt {
            let message = format!("attempt {} of {job} is in flight on {}", attempt.fence, attempt.node);
            return refuse(Code::AttemptInFlight, message);
        }
        if progress.retry.not_before > state.now() {
            return refuse(Code::NotYet, format!("{job} waits until {}", progress.retry.not_before));
        }
        if step.has_side_effects() && state.is_blocked_by_other_rotation(job) {
            let message = format!("another rotation of the same credential is at work beside {job}");
            return refuse(Code::AttemptInFlight, message);
        }
        state.check_no_ending_comes_first(job)?;
        if let Some(hold) = state.hold_on_step(job) {
            return refuse(Code::NotYet, format!("{job} waits until the hold {hold} is lifted"));
        }
        let deadline = state.now().plus(process.step_timeout()).plus(caps::ATTEMPT_GRACE);
        if state.defer_if_untouched(job)
            || state.stop_before_overwriting_lost_value(job)
            || state.begin_delivery_check(job)
        {
            return Ok(CommandEffect::Changed);
        }
        if let Some(measured) = &self.measured {
            hooks::announce(state, CoreEvent::UsageMeasured(job, measured));
        }
        state.counters.fence += 1;
        let fence = state.counters.fence;
        let attempt = Attempt { fence, step, node: self.node, begun: state.now(), deadline };
        state.update_progress(job, |progress| progress.attempt = Some(attempt));
        state.record_attempt_begun(job, step, fence);
        state.record_stores_to_publish(job, step);
        Ok(CommandEffect::Begun { fence })
    }
}

impl Apply for FinishAttempt {
    fn level(&self) -> Level {
        match &self.outcome {
            StepOutcome::Reserved { .. } | StepOutcome::Issued { .. } => Level::SECOND,
            StepOutcome::Observed { places, .. }
                if places.iter().any(|place| {
                    matches!(place.observation.found, PlaceStatus::RefusedSoFar | PlaceStatus::NotProven)
                }) =>
            {
                Level::FIFTH
            }
            StepOutcome::Observed { .. } | StepOutcome::InUse { .. } => Level::THIRD,
            StepOutcome::Unfinished(UnfinishedStep::OtherRights { .. }) => Level::FIFTH,
            StepOutcome::Unfinished(
                UnfinishedStep::StoreChanged { .. }
                | UnfinishedStep::StoreRepaired { .. }
                | UnfinishedStep::StoresConfirmed
                | UnfinishedStep::Overwritten
                | UnfinishedStep::LeftOut
                | UnfinishedStep::Grant(_),
            ) => Level::SIXTH,
            StepOutcome::Unfinished(_) => Level::FOURTH,
            StepOutcome::Prepared { .. }
            | StepOutcome::Done { .. }
            | StepOutcome::Failed { .. }
            | StepOutcome::Unknown { .. }
            | StepOutcome::Probed(_)
            | StepOutcome::StillLive { .. } => Level::FIRST,
        }
    }

    fn object(&self) -> String {
        self.job.audit_object()
    }

    fn detail(&self) -> String {
        format!("attempt {}: {}", self.fence, self.outcome)
    }

    fn context(&self, state: &State) -> String {
        if self.begin_next_on.is_some() { state.describe_next_attempt(self.job) } else { String::new() }
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        let process = state.job_process(self.job).filter(|process| process.step().is_some());
        let progress = process.map(JobProcess::progress).cloned().unwrap_or_default();
        let was_cancelled = progress.attempt.is_none() && progress.retry.cancelled_fence == Some(self.fence);
        if was_cancelled {
            let has_changed = state.record_attempt_ended(self.job, self.fence, &self.outcome);
            if !state.must_await_deadline(self.job, &self.outcome) {
                return Ok(state.release_cancelled_attempt(self.job));
            }
            // A failed request may still reach the target or store, so only an ending begins before the deadline.
            let ends_early = state.stop_awaiting_cancelled_attempt(self.job);
            return Ok(if has_changed || ends_early {
                CommandEffect::Changed
            } else {
                CommandEffect::Unchanged
            });
        }
        let matches_fence =
            |attempt: &Attempt| attempt.fence == self.fence || is_mutated(Mutation::StaleFence);
        let Some(attempt) = progress.attempt.filter(matches_fence) else {
            let message = format!("attempt {} is not the one in flight for {}", self.fence, self.job);
            return refuse(Code::StaleAttempt, message);
        };
        // Only a grant tests its login when it installs it.
        let is_only_for_grants = matches!(
            (&self.outcome, attempt.step),
            (StepOutcome::Observed { .. }, Step::Install)
                | (StepOutcome::Unfinished(UnfinishedStep::Grant(_)), _)
        );
        if !self.outcome.is_valid_for(attempt.step)
            || (is_only_for_grants && matches!(self.job, Job::Rotation(_)))
            || state.is_outcome_invalid_below_level_5(attempt.step, &self.outcome)
            || state.is_outcome_invalid_below_level_6(attempt.step, &self.outcome)
        {
            let message = format!("that is not an outcome of `{}`", attempt.step.as_str());
            return refuse(Code::OutcomeMismatch, message);
        }
        state.check_data_key_usable(self.outcome.sealed())?;
        let effect = state.finish_step(self.job, &self.outcome)?;
        state.record_attempt_ended(self.job, self.fence, &self.outcome);
        Ok(self.begin_next_on.and_then(|node| state.begin_next_step(self.job, node)).unwrap_or(effect))
    }
}

impl State {
    pub(super) fn describe_next_attempt(&self, job: Job) -> String {
        let next = self.job_process(job).and_then(|process| process.progress().attempt.as_ref());
        next.map(|next| format!("next: {} on {}", next.step.as_str(), next.node)).unwrap_or_default()
    }

    fn check_no_ending_comes_first(&self, job: Job) -> Result<(), Refusal> {
        if self.level() < Level::SIXTH {
            return Ok(());
        }
        if self.waits_for_ending(job, self.now()) {
            return refuse(Code::NotYet, format!("{job} waits until revoked logins at its server are ended"));
        }
        Ok(())
    }

    /// Begins the job's next step on `node`, which saves it a command. It does not begin a retry, which waits for its
    /// backoff, or the removal of a lease's login, whose `BeginAttempt` must carry a measurement.
    fn begin_next_step(&mut self, job: Job, node: NodeId) -> Option<CommandEffect> {
        let work = self.assigned_work(job, node)?;
        if work.failures > 0 || hooks::needs_measurement(self, job) {
            return None;
        }
        BeginAttempt { job, step: work.step, node, measured: None }.apply(self, &Actor::default()).ok()
    }

    /// Handles the end of a cancelled attempt. Its outcome is ignored, but a new attempt may now begin.
    fn release_cancelled_attempt(&mut self, job: Job) -> CommandEffect {
        let now = self.now();
        self.update_progress(job, |progress| {
            let retry = &mut progress.retry;
            retry.cancelled_fence = None;
            retry.not_before = retry.not_before.min(now).max(retry.settled_by);
        });
        self.end_without_waiting(job);
        CommandEffect::Changed
    }

    /// Finishes the attempt in flight with an unknown outcome.
    pub(in crate::process) fn give_up_attempt(&mut self, job: Job, cause: Note) {
        let (before, detail) = (self.content_digest(), cause.frozen_text());
        let message = cause.stored_at(self.level());
        let finished = self.finish_step(job, &StepOutcome::Unknown { message });
        debug_assert!(finished.is_ok(), "every stage with an attempt can lose it: {finished:?}");
        self.audit_system_change(before, "attempt.lost", job.audit_object(), detail);
    }
}

/// Truncates the failure message, which comes from the target.
pub(in crate::process) fn truncate_failure(failure: &StepFailure) -> StepFailure {
    StepFailure { message: failure.message.truncated(caps::TEXT_BYTES), ..*failure }
}
