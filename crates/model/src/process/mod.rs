//! The jobs that workers carry out step by step: rotations and grants. They share attempts, retries, fencing and
//! assignment, and only this file dispatches between the two.

use serde::{Deserialize, Serialize};

use crate::{
    State,
    mutations::{Mutation, is_mutated},
    name::{GrantId, RotationId},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::target::Target,
    state::Timer,
    time::{Span, Time},
};
use attempt::{Attempt, RetryState, Step, StepOutcome, UnfinishedStep};

pub mod attempt;
pub mod consumer_job;
mod ending;
pub mod grant;
pub mod rotation;
mod work;

pub use attempt::commands::{BeginAttempt, FinishAttempt};
pub use ending::WorkPriority;
pub use rotation::inherited::INHERITED_VERSION;
pub use work::WorkItem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Job {
    Rotation(RotationId),
    Grant(GrantId),
}

impl std::fmt::Display for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Rotation(id) => id.fmt(f),
            Self::Grant(id) => id.fmt(f),
        }
    }
}

impl Job {
    /// Sorts before every other job.
    const FIRST: Self = Self::Rotation(RotationId(0));
    /// Sorts after every other job.
    pub(crate) const LAST: Self = Self::Grant(GrantId(u64::MAX));

    pub(crate) fn audit_object(self) -> String {
        match self {
            Self::Rotation(id) => format!("rotation/{id}"),
            Self::Grant(id) => format!("grant/{id}"),
        }
    }

    /// A number that is unique among all jobs.
    pub(crate) const fn unique_number(self) -> u64 {
        match self {
            Self::Rotation(id) => id.0 << 1,
            Self::Grant(id) => id.0 << 1 | 1,
        }
    }
}

/// The progress of the current step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepProgress {
    /// The attempt in flight, if any.
    pub attempt: Option<Attempt>,
    pub retry: RetryState,
}

impl StepProgress {
    /// Cancels the attempt in flight, because the job changes direction.
    pub(crate) fn cancel_attempt(&mut self) {
        self.retry = self.retry.after_cancelling(self.attempt.take());
    }
}

/// A job that workers carry out step by step.
pub(crate) trait JobProcess {
    fn progress(&self) -> &StepProgress;
    /// The step to perform now. `None` if the job is waiting for something else or has finished.
    fn step(&self) -> Option<Step>;
    /// The timeout of one attempt.
    fn step_timeout(&self) -> Span;
    fn is_finished(&self) -> bool;
    /// Whether a revoked or temporary login stays valid until this job finishes.
    fn is_urgent(&self) -> bool;
    /// When the current step became due, if it is an ending (see the module `ending`).
    fn ending_since(&self) -> Option<Time>;
    /// Whether no attempt of the current step has failed.
    fn is_first_attempt(&self) -> bool {
        self.progress().retry.count == 0
    }
    /// The next timed change, not counting attempt deadlines.
    fn next_change_at(&self, is_observing: bool) -> Option<Time>;
}

impl State {
    pub(crate) fn job_process(&self, job: Job) -> Option<&dyn JobProcess> {
        Some(match job {
            Job::Rotation(id) => self.rotations().get(&id)?,
            Job::Grant(id) => self.grants().get(&id)?,
        })
    }

    #[cfg(test)]
    pub(crate) fn pending_step(&self, job: Job) -> Option<(Step, &StepProgress)> {
        let process = self.job_process(job)?;
        Some((process.step()?, process.progress()))
    }

    fn update_progress(&mut self, job: Job, change: impl FnOnce(&mut StepProgress)) {
        self.write_with_timer(Timer::Job(job), |state| match job {
            Job::Rotation(id) => state.update_rotation_progress(id, change),
            Job::Grant(id) => state.update_grant_progress(id, change),
        });
    }

    fn finish_step(&mut self, job: Job, outcome: &StepOutcome) -> CommandOutcome {
        if *outcome == StepOutcome::Unfinished(UnfinishedStep::LeftOut) {
            self.update_progress(job, |progress| progress.attempt = None);
            return Ok(CommandEffect::Changed);
        }
        match job {
            Job::Rotation(id) => self.finish_rotation_step(id, outcome),
            Job::Grant(id) => self.finish_grant_with_places(id, outcome),
        }
    }

    fn unknown_job(job: Job) -> Refusal {
        match job {
            Job::Rotation(id) => Refusal::new(Code::UnknownRotation, format!("there is no rotation {id}")),
            Job::Grant(id) => Refusal::new(Code::UnknownGrant, format!("there is no grant {id}")),
        }
    }

    /// The target at which a job's steps are performed.
    #[must_use]
    pub fn target_of_job(&self, job: Job) -> Option<&Target> {
        let name = match job {
            Job::Rotation(id) => &self.credentials().get(&self.rotations().get(&id)?.credential)?.target,
            Job::Grant(id) => &self.grants().get(&id)?.target,
        };
        self.targets().get(name)
    }

    /// Handles a job's timer: expires a grant, times out an attempt, or rechecks what a rotation waits for.
    pub(crate) fn handle_job_timer(&mut self, job: Job, now: Time) {
        if let Job::Grant(id) = job
            && !is_mutated(Mutation::GrantOutlives)
            && self
                .grants()
                .get(&id)
                .is_some_and(|grant| grant.stage_expires_at().is_some_and(|end| end <= now))
        {
            return self.expire_grant_stage(id);
        }
        let attempt = self.job_process(job).and_then(|process| process.progress().attempt.as_ref());
        if attempt.is_some_and(|attempt| attempt.deadline <= now) {
            return self.give_up_attempt(job, note!(DeadlinePassed));
        }
        if let Job::Rotation(id) = job {
            self.resume_deferred_rotation(id);
            self.update_delivery_check(id);
            self.recheck_rotation_waits(id);
        }
    }
}
