//! Pending work and timers. They are derived from the state and never queued, so none can be lost.

use std::ops::Bound;

use crate::{
    State,
    cluster::node,
    index::ReviewSubject,
    name::{NodeId, ScheduleName},
    process::{
        JobProcess,
        attempt::{Attempt, Job, Step, StepProgress},
    },
    state::Timer,
    time::{Span, Time},
};

/// One step that a worker should perform now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkItem {
    pub job: Job,
    pub step: Step,
    /// How often this step has failed so far, which determines the backoff after the next failure.
    pub failures: u32,
    /// The timeout of the attempt.
    pub timeout: Span,
}

impl State {
    /// The steps assigned to `node` that are ready at `now`, longest waiting first. The iterator is lazy.
    pub fn ready_work(&self, node: NodeId, now: Time) -> impl Iterator<Item = WorkItem> {
        self.waiting
            .range(..=(now, Job::LAST))
            .filter_map(move |(_, job)| self.ready_work_of(*job, node, now))
    }

    /// Whether a revocation or a grant waits for the job.
    #[must_use]
    pub fn is_urgent_job(&self, job: Job) -> bool {
        self.job_process(job).is_some_and(JobProcess::is_urgent)
    }

    /// The job's entry in [`State::ready_work`], if it has one.
    #[must_use]
    pub fn ready_work_of(&self, job: Job, node: NodeId, now: Time) -> Option<WorkItem> {
        let work = self.assigned_work(job, node)?;
        (self.step_ready_at(job)? <= now && !self.waits_for_ending(job, now)).then_some(work)
    }

    /// The job's next step, if it is assigned to `node` and nothing but its start time or an ending can hold it back.
    pub(super) fn assigned_work(&self, job: Job, node: NodeId) -> Option<WorkItem> {
        let reachable = self.nodes().values().filter(|node| node.reachable).map(|node| node.id);
        let assigned = node::assign_node(job, self.job_process(job)?.progress().retry.count, reachable);
        if assigned == Some(node) { self.unblocked_work(job) } else { None }
    }

    /// Like [`Self::assigned_work`], for any node.
    pub(super) fn unblocked_work(&self, job: Job) -> Option<WorkItem> {
        let work = self.work_item(job)?;
        // Until a restore is confirmed only checks run, and in a rehearsal not even those.
        let is_allowed = !self.is_observing() || (work.step.is_check_only() && !self.is_rehearsal());
        let must_delay_change = || {
            work.step.has_side_effects()
                && (self.is_blocked_by_other_rotation(job) || self.is_awaiting_key_recovery(job))
        };
        let may_begin = is_allowed
            && !must_delay_change()
            && self.hold_on_step(job).is_none()
            && !self.awaits_test_of_successor(job, work.step)
            && self.archive_problem_blocking(job, work.step).is_none()
            && self.pending_manual_step(job).is_none();
        may_begin.then_some(work)
    }

    /// The step that the attempt with this fencing number performs. `None` unless that attempt is in flight.
    #[must_use]
    pub fn begun_work(&self, job: Job, fence: u64) -> Option<WorkItem> {
        let attempt = self.job_process(job)?.progress().attempt.as_ref()?;
        self.work_item(job).filter(|work| attempt.fence == fence && attempt.step == work.step)
    }

    /// The job's current step, whether it has begun or not.
    #[must_use]
    pub fn step_of(&self, job: Job) -> Option<Step> {
        self.job_process(job)?.step()
    }

    fn work_item(&self, job: Job) -> Option<WorkItem> {
        let process = self.job_process(job)?;
        let (step, failures) = (process.step()?, process.progress().retry.count);
        Some(WorkItem { job, step, failures, timeout: process.step_timeout() })
    }

    /// The number of jobs that [`State::ready_work`] has to look at.
    #[must_use]
    pub fn due_job_count(&self, now: Time) -> usize {
        self.waiting.range(..=(now, Job::LAST)).count()
    }

    /// Collects [`State::ready_work`].
    #[must_use]
    pub fn collect_ready_work(&self, node: NodeId, now: Time) -> Vec<WorkItem> {
        self.ready_work(node, now).collect()
    }

    /// The earliest time after `now` at which a waiting step becomes ready, or `None` if no step is waiting.
    #[must_use]
    pub fn next_work_at(&self, now: Time) -> Option<Time> {
        let later = (Bound::Excluded((now, Job::LAST)), Bound::Unbounded);
        self.waiting.range(later).next().map(|(at, _)| *at)
    }

    /// The attempts in flight that `node` has begun. After a restart of the node, no worker is running them.
    #[must_use]
    pub fn attempts_of(&self, node: NodeId) -> Vec<(Job, Attempt)> {
        let attempt = |job: &Job| Some((*job, self.job_process(*job)?.progress().attempt.clone()?));
        self.begun.iter().filter_map(attempt).filter(|(_, attempt)| attempt.node == node).collect()
    }

    /// The time of the next timer. The leader proposes a tick when it is reached.
    #[must_use]
    pub fn next_due(&self) -> Option<Time> {
        self.timers.get_min().map(|(at, _)| *at)
    }

    /// The schedules whose rotation should have begun before `now`, the longest overdue first.
    pub fn overdue_schedules(&self, now: Time) -> impl Iterator<Item = &ScheduleName> {
        self.timers.iter().take_while(move |(at, _)| *at < now).filter_map(|(_, timer)| match timer {
            Timer::Schedule(name) => Some(name),
            Timer::Job(_)
            | Timer::Event(_)
            | Timer::Waivers(_)
            | Timer::Feature(_)
            | Timer::ConsumerJob(_)
            | Timer::Instance(_) => None,
        })
    }

    /// Reviews due by `now`, most overdue first.
    pub fn reviews_due(&self, now: Time) -> impl Iterator<Item = &ReviewSubject> {
        self.index.reviews_due(now)
    }

    /// The earliest time at which the job's next step may begin. `None` if it is in flight or there is no step.
    pub(crate) fn step_ready_at(&self, job: Job) -> Option<Time> {
        let process = self.job_process(job).filter(|process| process.step().is_some())?;
        let StepProgress { attempt, retry } = process.progress();
        attempt.is_none().then_some(retry.not_before)
    }
}
