//! Pending work and timers. They are derived from the state and never queued, so none can be lost.

use std::ops::Bound;

use imbl::OrdSet;

use crate::{
    State,
    cluster::node,
    features::hooks::FeatureTimer,
    index::{ReviewSubject, SecondaryIndex},
    name::{NodeId, RotationId, ScheduleName},
    process::{
        JobProcess,
        attempt::{Attempt, Job, Step, StepProgress},
        rotation::RotationStage,
    },
    resource::schedule::Schedule,
    state::Timer,
    table::every_other_first,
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

/// What the work indexes need to know about a job's current step.
enum PendingStep {
    Waiting { step: Step, ready_at: Time, is_ending: bool },
    Begun,
}

impl PendingStep {
    fn of(process: &dyn JobProcess) -> Option<Self> {
        let step = process.step()?;
        let StepProgress { attempt, retry } = process.progress();
        Some(match attempt {
            Some(_) => Self::Begun,
            None => Self::Waiting {
                step,
                ready_at: retry.not_before,
                is_ending: process.ending_since().is_some(),
            },
        })
    }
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
        let reachable = self.nodes.values().filter(|node| node.reachable).map(|node| node.id);
        let assigned = node::assign_node(job, self.job_process(job)?.progress().retry.count, reachable);
        if assigned == Some(node) { self.unblocked_work(job) } else { None }
    }

    pub(super) fn unblocked_work(&self, job: Job) -> Option<WorkItem> {
        let work = self.work_item(job)?;
        let may_begin = (!self.is_observing() || work.step.is_check_only() && !self.is_rehearsal())
            && !(work.step.has_side_effects() && self.is_blocked_by_other_rotation(job))
            && !(work.step.has_side_effects() && self.is_awaiting_key_recovery(job))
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

    /// Removes a job from the work indexes. Must be called before the job changes.
    pub(crate) fn remove_from_work_index(&mut self, job: Job) {
        if let Some((step, at)) = self.step_of(job).zip(self.step_ready_at(job)) {
            self.waiting.remove(&(at, job));
            self.waiting_endings.remove(&(step, at, job));
        }
        if let Some(entry) = self.untried_ending(job) {
            self.untried_endings.remove(&entry);
        }
        self.begun.remove(&job);
        if let Job::Rotation(id) = job {
            self.announced.remove(&id);
        }
    }

    /// Adds a job to the work indexes. Must be called after the job has changed.
    pub(crate) fn add_to_work_index(&mut self, job: Job) {
        self.index_work(job, self.job_process(job).and_then(PendingStep::of));
        self.untried_endings.extend(self.untried_ending(job));
        self.announced.extend(self.announced_rotation(job));
    }

    /// The job's rotation id, if consumers may still have to acknowledge its new version.
    fn announced_rotation(&self, job: Job) -> Option<RotationId> {
        let Job::Rotation(id) = job else { return None };
        let rotation = self.rotations.get(&id)?;
        let has_announced = rotation.published_revision.is_some()
            || rotation.stage == RotationStage::Drain
            || rotation.ring.is_some();
        (has_announced && !rotation.stage.is_terminal()).then_some(id)
    }

    fn index_work(&mut self, job: Job, step: Option<PendingStep>) {
        match step {
            Some(PendingStep::Waiting { step, ready_at, is_ending }) => {
                self.waiting.insert((ready_at, job));
                if is_ending {
                    self.waiting_endings.insert((step, ready_at, job));
                }
            }
            Some(PendingStep::Begun) => {
                self.begun.insert(job);
            }
            None => {}
        }
    }

    /// The earliest time at which the job's next step may begin. `None` if it is in flight or there is no step.
    pub(super) fn step_ready_at(&self, job: Job) -> Option<Time> {
        let process = self.job_process(job).filter(|process| process.step().is_some())?;
        let StepProgress { attempt, retry } = process.progress();
        attempt.is_none().then_some(retry.not_before)
    }

    /// Rebuilds the derived state from the tables.
    pub(crate) fn rebuild_derived(&mut self) {
        self.counters = self.meta.get(&0).cloned().unwrap_or_default();
        self.index = SecondaryIndex::default();
        (self.timers, self.open) = (OrdSet::new(), OrdSet::new());
        (self.waiting, self.waiting_endings, self.begun) = (OrdSet::new(), OrdSet::new(), OrdSet::new());
        self.announced = OrdSet::new();
        let rows = self.clone();
        self.extend_derived(&rows);
        self.rebuild_untried_endings();
    }

    /// Adds the derived state for the rows of `part`. None of these rows may have been added before.
    pub(crate) fn extend_derived(&mut self, part: &Self) {
        if let Some(counters) = part.meta.get(&0) {
            self.counters = counters.clone();
        }
        every_other_first(part.identities.values()).for_each(|identity| self.index.add_identity(identity));
        part.identity_activities
            .iter()
            .for_each(|(name, activity)| self.index.update_activity(name, None, Some(activity)));
        every_other_first(part.targets.values()).for_each(|target| self.index.add_target(target));
        every_other_first(part.credentials.values())
            .for_each(|credential| self.index.add_credential(credential));
        every_other_first(part.schedules.values()).for_each(|schedule| self.index.add_schedule(schedule));
        self.index.features.add_rows(part);
        part.revocations.values().for_each(|revocation| self.index.update_hold(revocation));
        let ended = part.rotations.values().filter(|rotation| rotation.stage.is_terminal());
        ended.for_each(|rotation| self.index.add_ended_rotation(rotation));
        // There can be as many schedules as credentials, so avoid looking each one up again.
        for row in every_other_first(part.schedules.values()) {
            if let Some(at) = part.schedule_due_at(row) {
                self.timers.insert((at, Timer::Schedule(row.name.clone())));
            }
        }
        let timers = [
            part.rotations.iter().map(|(id, _)| Timer::Job(Job::Rotation(*id))).collect::<Vec<_>>(),
            part.grants.iter().map(|(id, _)| Timer::Job(Job::Grant(*id))).collect(),
            part.events.iter().map(|(revision, _)| Timer::Event(*revision)).collect(),
            part.consumers.iter().map(|(name, _)| Timer::Waivers(name.clone())).collect(),
            part.consumer_jobs.keys().cloned().map(Timer::ConsumerJob).collect(),
            part.instances.keys().cloned().map(Timer::Instance).collect(),
            FeatureTimer::all(part),
        ];
        for timer in timers.into_iter().flatten() {
            if let Some(at) = part.timer_due_at(&timer) {
                self.timers.insert((at, timer.clone()));
            }
            if let Timer::Job(job) = timer
                && part.is_job_open(job)
            {
                self.open.insert(job);
                self.index_work(job, part.job_process(job).and_then(PendingStep::of));
                self.announced.extend(part.announced_rotation(job));
            }
        }
    }

    /// When `timer` fires, if it is set.
    pub(crate) fn timer_due_at(&self, timer: &Timer) -> Option<Time> {
        match timer {
            Timer::Schedule(name) => self.schedule_due_at(self.schedules.get(name)?),
            Timer::Event(revision) => {
                self.events.get(revision).filter(|event| !event.escalated).map(|event| event.deadline)
            }
            Timer::ConsumerJob(key) => {
                self.consumer_jobs.get(key).filter(|_| !self.is_observing()).map(|job| job.expires)
            }
            Timer::Instance(key) => self.instances.get(key).map(|instance| instance.expires),
            Timer::Feature(timer) => timer.due_at(self),
            Timer::Waivers(name) => self.consumers.get(name)?.waived_until.values().min().copied(),
            Timer::Job(job) => {
                let process = self.job_process(*job)?;
                let attempt_deadline = process.progress().attempt.as_ref().map(|attempt| attempt.deadline);
                attempt_deadline.into_iter().chain(process.next_change_at(self.is_observing())).min()
            }
        }
    }

    fn schedule_due_at(&self, schedule: &Schedule) -> Option<Time> {
        if self.is_observing() { None } else { schedule.timer_deadline() }
    }

    pub(crate) fn is_job_open(&self, job: Job) -> bool {
        self.job_process(job).is_some_and(|process| !process.is_finished())
    }

    /// Asserts that the derived state matches the tables.
    #[cfg(test)]
    pub(crate) fn assert_derived(&self) {
        let mut rebuilt = self.clone();
        rebuilt.rebuild_derived();
        assert_eq!(self.timers, rebuilt.timers, "timers do not match the tables");
        assert_eq!(self.open, rebuilt.open, "open jobs do not match the tables");
        assert_eq!(self.waiting, rebuilt.waiting, "waiting jobs do not match the tables");
        assert_eq!(self.waiting_endings, rebuilt.waiting_endings, "endings do not match the tables");
        assert_eq!(self.untried_endings, rebuilt.untried_endings, "untried endings do not match the tables");
        assert_eq!(self.begun, rebuilt.begun, "jobs in flight do not match the tables");
        assert_eq!(
            self.announced, rebuilt.announced,
            "rotations that wait for consumers do not match the tables"
        );
        assert_eq!(self.index, rebuilt.index, "the index does not match the tables");
        assert_eq!(self.counters, rebuilt.counters, "the counters were not written back");
    }
}
