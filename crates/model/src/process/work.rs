//! Pending work and timers. They are derived from the state and never queued, so none can be lost.

use std::ops::Bound;

use imbl::OrdSet;

use crate::{
    State,
    cluster::node,
    index::{Index, ReviewSubject},
    name::{NodeId, RotationId, ScheduleName},
    process::{
        Process,
        attempt::{Attempt, Job, Progress, Step},
        rotation::Stage,
    },
    resource::schedule::Schedule,
    state::Timer,
    table::every_other_first,
    time::{Span, Time},
};

/// One step that a worker should perform now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    pub job: Job,
    pub step: Step,
    /// How often this step has failed so far, which determines the backoff after the next failure.
    pub failures: u32,
    /// The timeout of the attempt.
    pub timeout: Span,
}

impl State {
    /// The steps assigned to `node` that are ready at `now`, longest waiting first. The iterator is lazy.
    pub fn owed(&self, node: NodeId, now: Time) -> impl Iterator<Item = Work> {
        self.owed_of(&self.waiting, node, now)
    }

    /// The subset of [`State::owed`] that revocations and grants wait for.
    pub fn pressing(&self, node: NodeId, now: Time) -> impl Iterator<Item = Work> {
        self.owed_of(&self.pressing, node, now)
    }

    fn owed_of<'a>(
        &'a self,
        waiting: &'a OrdSet<(Time, Job)>,
        node: NodeId,
        now: Time,
    ) -> impl Iterator<Item = Work> + 'a {
        let reachable: Vec<NodeId> =
            self.nodes.values().filter(|row| row.reachable).map(|row| row.id).collect();
        waiting.range(..=(now, Job::LAST)).filter_map(move |(_, job)| {
            let process = self.process(*job)?;
            let (step, failures) = (process.step()?, process.progress().retry.count);
            let is_allowed = !self.is_observing() || step.only_looks();
            let assignee = || node::assignee(*job, failures, reachable.iter().copied());
            let is_free = !step.is_lasting() || !self.is_shut_out(*job);
            let is_ours =
                is_allowed && is_free && self.waits_for_person(*job).is_none() && assignee() == Some(node);
            is_ours.then(|| Work { job: *job, step, failures, timeout: process.step_timeout() })
        })
    }

    /// Collects [`State::owed`].
    #[must_use]
    pub fn work(&self, node: NodeId, now: Time) -> Vec<Work> {
        self.owed(node, now).collect()
    }

    /// The earliest time after `now` at which a waiting step becomes ready, or `None` if no step is waiting.
    #[must_use]
    pub fn next_work(&self, now: Time) -> Option<Time> {
        let later = (Bound::Excluded((now, Job::LAST)), Bound::Unbounded);
        self.waiting.range(later).next().map(|(at, _)| *at)
    }

    /// The attempts in flight that `node` has begun. After a restart of the node, no worker is running them.
    #[must_use]
    pub fn attempts_of(&self, node: NodeId) -> Vec<(Job, Attempt)> {
        let attempt = |job: &Job| Some((*job, self.process(*job)?.progress().attempt.clone()?));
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
            | Timer::ConsumerJob(_)
            | Timer::Instance(_) => None,
        })
    }

    /// Reviews due by `now`, most overdue first.
    pub fn reviews_due(&self, now: Time) -> impl Iterator<Item = &ReviewSubject> {
        self.index.reviews_due(now)
    }

    /// Removes a job from the work indexes. Must be called before the job changes.
    pub(crate) fn forget_work(&mut self, job: Job) {
        if let Some(at) = self.waits_from(job) {
            self.waiting.remove(&(at, job));
            self.pressing.remove(&(at, job));
        }
        self.begun.remove(&job);
        if let Job::Rotation(id) = job {
            self.announced.remove(&id);
        }
    }

    /// Adds a job to the work indexes. Must be called after the job has changed.
    pub(crate) fn note_work(&mut self, job: Job) {
        let (waits_from, process) = (self.waits_from(job), self.process(job));
        let has_step = process.and_then(Process::step).is_some();
        let is_urgent = process.is_some_and(Process::is_pressing);
        self.index_work(job, waits_from, has_step, is_urgent);
        self.announced.extend(self.has_announced(job));
    }

    /// The job's rotation id, if consumers may still have to acknowledge its new version.
    fn has_announced(&self, job: Job) -> Option<RotationId> {
        let Job::Rotation(id) = job else { return None };
        let rotation = self.rotations.get(&id)?;
        let has_announced = rotation.published_revision.is_some() || rotation.stage == Stage::Drain;
        (has_announced && !rotation.stage.is_terminal()).then_some(id)
    }

    fn index_work(&mut self, job: Job, waits_from: Option<Time>, has_step: bool, is_urgent: bool) {
        if let Some(at) = waits_from {
            self.waiting.insert((at, job));
            if is_urgent {
                self.pressing.insert((at, job));
            }
        } else if has_step {
            self.begun.insert(job);
        }
    }

    /// The earliest time at which the job's next step may begin. `None` if it is in flight or there is no step.
    fn waits_from(&self, job: Job) -> Option<Time> {
        let process = self.process(job).filter(|process| process.step().is_some())?;
        let Progress { attempt, retry } = process.progress();
        attempt.is_none().then_some(retry.not_before)
    }

    /// Rebuilds the derived state from the tables.
    pub(crate) fn derive(&mut self) {
        self.counters = self.meta.get(&0).cloned().unwrap_or_default();
        self.index = Index::default();
        (self.timers, self.open) = (OrdSet::new(), OrdSet::new());
        (self.waiting, self.pressing, self.begun) = (OrdSet::new(), OrdSet::new(), OrdSet::new());
        self.announced = OrdSet::new();
        let rows = self.clone();
        self.derive_from(&rows);
    }

    /// Adds the derived state for the rows of `part`. None of these rows may have been added before.
    pub(crate) fn derive_from(&mut self, part: &Self) {
        if let Some(counters) = part.meta.get(&0) {
            self.counters = counters.clone();
        }
        every_other_first(part.identities.values()).for_each(|row| self.index.add_identity(row));
        every_other_first(part.targets.values()).for_each(|row| self.index.add_target(row));
        every_other_first(part.credentials.values()).for_each(|row| self.index.add_credential(row));
        every_other_first(part.schedules.values()).for_each(|row| self.index.add_schedule(row));
        part.revocations.values().for_each(|row| self.index.note_revocation(row));
        let ended = part.rotations.values().filter(|row| row.stage.is_terminal());
        ended.for_each(|row| self.index.add_ended(row));
        // There can be as many schedules as credentials, so avoid looking each one up again.
        for row in every_other_first(part.schedules.values()) {
            if let Some(at) = part.instant_of_schedule(row) {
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
        ];
        for timer in timers.into_iter().flatten() {
            if let Some(at) = part.instant_of(&timer) {
                self.timers.insert((at, timer.clone()));
            }
            if let Timer::Job(job) = timer
                && part.is_open(job)
            {
                self.open.insert(job);
                let process = part.process(job);
                let has_step = process.and_then(Process::step).is_some();
                let is_urgent = process.is_some_and(Process::is_pressing);
                self.index_work(job, part.waits_from(job), has_step, is_urgent);
                self.announced.extend(part.has_announced(job));
            }
        }
    }

    /// When `timer` fires, if it is set.
    pub(crate) fn instant_of(&self, timer: &Timer) -> Option<Time> {
        match timer {
            Timer::Schedule(name) => self.instant_of_schedule(self.schedules.get(name)?),
            Timer::Event(revision) => {
                self.events.get(revision).filter(|event| !event.escalated).map(|event| event.deadline)
            }
            Timer::ConsumerJob(key) => {
                self.consumer_jobs.get(key).filter(|_| !self.is_observing()).map(|job| job.expires)
            }
            Timer::Instance(key) => self.instances.get(key).map(|row| row.expires),
            Timer::Waivers(name) => self.consumers.get(name)?.waived_until.values().min().copied(),
            Timer::Job(job) => {
                let process = self.process(*job)?;
                let lost = process.progress().attempt.as_ref().map(|attempt| attempt.deadline);
                lost.into_iter().chain(process.changes_at(self.is_observing())).min()
            }
        }
    }

    fn instant_of_schedule(&self, schedule: &Schedule) -> Option<Time> {
        if self.is_observing() { None } else { schedule.wakes_at() }
    }

    pub(crate) fn is_open(&self, job: Job) -> bool {
        self.process(job).is_some_and(|process| !process.is_over())
    }

    /// Asserts that the derived state matches the tables.
    #[cfg(test)]
    pub(crate) fn assert_derived(&self) {
        let mut fresh = self.clone();
        fresh.derive();
        assert_eq!(self.timers, fresh.timers, "timers have strayed from the tables");
        assert_eq!(self.open, fresh.open, "open jobs have strayed from the tables");
        assert_eq!(self.waiting, fresh.waiting, "waiting jobs have strayed from the tables");
        assert_eq!(self.pressing, fresh.pressing, "pressing jobs have strayed from the tables");
        assert_eq!(self.begun, fresh.begun, "jobs in flight have strayed from the tables");
        assert_eq!(
            self.announced, fresh.announced,
            "rotations that wait for consumers have strayed from the tables"
        );
        assert_eq!(self.index, fresh.index, "the index has strayed from the tables");
        assert_eq!(self.counters, fresh.counters, "facts were not written back");
    }
}
