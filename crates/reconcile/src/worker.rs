//! Decides which of the pending steps of this node start, and when.
//!
//! Endings of revoked values come first, and have slots of their own. They run in batches if the target supports that.
//! Other steps share `concurrent_steps` slots. Each target also has a limit of its own, and routine rotations take at most
//! half of that. A few more slots are reserved for revocations and grants.

mod attempts;
mod backlog;
mod batch;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use model::{
    State, WorkItem,
    command::FinishAttempt,
    level::Level,
    name::TargetName,
    process::attempt::{Attempt, Job, Step, StepOutcome},
    resource::target::Target,
    time::Time,
};
use tokio::sync::Notify;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{ReconcileContext, pause::paused_until};
use attempts::{commit_outcome, run_attempts};
use backlog::{Backlog, BacklogEntry};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Extra slots beyond all limits, for urgent steps.
const RESERVED_SLOTS: usize = 4;
/// How many endings, or batches of them, run at one target at most. A slow server cannot take more slots than that.
const ENDINGS_PER_TARGET: usize = 8;
/// A target with no running ending may start one even if all slots are taken, until this many times as many are running.
const ENDING_OVERCOMMIT_FACTOR: usize = 16;
/// The lowest limit for endings. One that hangs must not block the next, even where the target allows a single step.
const MIN_ENDING_SLOTS: usize = RESERVED_SLOTS;
/// How many logins are ended together at most.
const MAX_BATCH_LOGINS: usize = 500;
/// While `retire` has its head start, batches of `sever` wait, so a pass examines only this many of what may be thousands.
const SEVERS_DURING_HEAD_START: usize = 32;

struct StepWorker {
    context: ReconcileContext,
    running: Mutex<RunningSteps>,
    slot_freed: Notify,
    shutdown: CancellationToken,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    Ordinary(Option<TargetName>),
    /// An ordinary slot that a routine rotation has taken.
    Routine(Option<TargetName>),
    Reserved,
    Ending(Option<TargetName>),
}

/// How many more steps may start at one target, and how many of them may be routine.
struct FreeSlots {
    total: usize,
    routine: usize,
}

#[derive(Default)]
struct RunningSteps {
    /// The jobs running in this process, so that no job is started twice.
    jobs: BTreeSet<Job>,
    /// How many of each slot are taken.
    slots: BTreeMap<Slot, usize>,
    /// The endings that a batch has left out. They run alone until they are done.
    left_out: BTreeSet<Job>,
}

impl RunningSteps {
    fn count(&self, slot: &Slot) -> usize {
        self.slots.get(slot).copied().unwrap_or_default()
    }

    fn total(&self, is_counted: impl Fn(&Slot) -> bool) -> usize {
        self.slots.iter().filter(|(slot, _)| is_counted(slot)).map(|(_, count)| count).sum()
    }
}

/// The slot and the jobs of a running step or batch. They are released on drop, even after a panic.
struct StepGuard {
    worker: Arc<StepWorker>,
    jobs: Vec<Job>,
    slot: Slot,
}

impl StepGuard {
    /// Whether the job may keep this slot for the step that follows its current one.
    fn may_continue(&self, state: &State, job: Job) -> bool {
        let step = state.step_of(job);
        let has_priority = match self.slot {
            Slot::Ending(_) => step == Some(Step::Retire),
            // The steps after an install never pause, because an application may be locked out until they are done.
            Slot::Ordinary(_) | Slot::Routine(_) | Slot::Reserved => {
                matches!(step, Some(Step::Install | Step::Probe | Step::Verify))
                    || paused_until(state, self.worker.context.runtime.now()).is_none()
            }
        };
        has_priority && state.level() >= Level::FOURTH && !self.worker.shutdown.is_cancelled()
    }
}

impl Drop for StepGuard {
    fn drop(&mut self) {
        let mut running = self.worker.lock_running();
        for job in &self.jobs {
            running.jobs.remove(job);
        }
        match running.count(&self.slot) {
            0 | 1 => running.slots.remove(&self.slot),
            count => running.slots.insert(self.slot.clone(), count - 1),
        };
        drop(running);
        self.worker.slot_freed.notify_one();
    }
}

/// Runs until `shutdown`, then waits for the running steps to finish.
pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let worker = Arc::new(StepWorker {
        context,
        running: Mutex::default(),
        slot_freed: Notify::new(),
        shutdown: shutdown.clone(),
    });
    let mut changes = worker.context.consensus.watch();
    let (steps, mut backlog) = (TaskTracker::new(), Backlog::default());
    loop {
        changes.borrow_and_update();
        let max_wait = worker.run_once(&steps, &mut backlog).await;
        let awake = tokio::select! {
            biased;
            awake = worker.context.wait_for_next_change(&mut changes, backlog.pause(), max_wait, &shutdown) => awake,
            () = worker.slot_freed.notified() => !shutdown.is_cancelled(),
        };
        if !awake {
            break;
        }
    }
    steps.close();
    steps.wait().await;
}

impl StepWorker {
    /// Starts the pending steps, and returns how long to wait before checking again.
    async fn run_once(self: &Arc<Self>, steps: &TaskTracker, backlog: &mut Backlog) -> Duration {
        let ReconcileContext { node, consensus, runtime, .. } = &self.context;
        let (state, now) = (consensus.local(), runtime.now());
        self.start_endings(steps, &state, now);
        if !self.orphaned_attempts(&state).is_empty() {
            self.abandon_orphans().await;
        }
        let next_refresh_in = backlog.refresh(&state, *node, now, runtime.uptime());
        let paused_until = paused_until(&state, now);
        let ready = |job: Job| {
            let is_paused = paused_until.is_some() && state.yields_to_endings(job);
            // Endings are started by `start_endings`.
            if is_paused || state.is_ending(job) {
                return None;
            }
            state.ready_work_of(job, *node, now)
        };
        self.start_ordinary_steps(steps, &state, backlog, |job| {
            if state.awaits_gate_calls(job, now) { None } else { ready(job) }
        });
        // A revocation or the end of a grant must not wait for rotations, nor for measurements.
        for job in &backlog.urgent {
            if self.lock_running().count(&Slot::Reserved) >= RESERVED_SLOTS {
                break;
            }
            if !self.is_running(*job)
                && state.lease_to_measure(*job).is_none()
                && let Some(work) = ready(*job)
            {
                self.start(steps, vec![work], Slot::Reserved);
            }
        }
        let next_times = state.next_work_at(now).into_iter().chain(paused_until);
        let waits = next_times.map(|at| runtime.time_until(at)).chain(next_refresh_in);
        waits.fold(POLL_INTERVAL, Duration::min).max(Duration::from_millis(1))
    }

    fn start_endings(self: &Arc<Self>, steps: &TaskTracker, state: &State, now: Time) {
        let mut by_target = BTreeMap::<Option<&TargetName>, (Option<&Target>, Vec<WorkItem>)>::new();
        let retire_has_head_start = state.head_start_of_endings(now).is_some();
        let ready =
            |step| state.ready_endings(step, self.context.node, now).filter(|it| !self.is_running(it.job));
        let severs = if retire_has_head_start { SEVERS_DURING_HEAD_START } else { usize::MAX };
        for work in ready(Step::Retire).chain(ready(Step::Sever).take(severs)) {
            let target = state.target_of_job(work.job);
            by_target.entry(target.map(|it| &it.name)).or_insert((target, Vec::new())).1.push(work);
        }
        if by_target.is_empty() {
            return;
        }
        self.lock_running().left_out.retain(|job| state.is_ending(*job));
        for (name, (target, endings)) in by_target {
            let slot = Slot::Ending(name.cloned());
            let limit =
                target.map_or(1, |it| self.context.executor.max_concurrent_steps(it)).min(ENDINGS_PER_TARGET);
            let may_batch = state.level() >= Level::SIXTH
                && target.is_some_and(|target| self.context.executor.ends_many_at_once(target));
            for group in self.group_endings(endings, may_batch) {
                if !self.has_slot_for_ending(&slot, limit) {
                    break;
                }
                // Retiring passwords that still work is more urgent, so a batch of two or more `sever` steps waits.
                if retire_has_head_start && matches!(group[..], [WorkItem { step: Step::Sever, .. }, _, ..]) {
                    continue;
                }
                self.start(steps, group, slot.clone());
            }
        }
    }

    /// Divides the endings at one target into groups that start together, the most pressing first.
    fn group_endings(&self, mut endings: Vec<WorkItem>, may_batch: bool) -> Vec<Vec<WorkItem>> {
        endings.sort_by_key(|work| (work.failures > 0, work.step));
        let running = self.lock_running();
        let (together, alone): (Vec<_>, Vec<_>) =
            endings.into_iter().partition(|work| may_batch && !running.left_out.contains(&work.job));
        let same_step = together.chunk_by(|first, second| first.step == second.step);
        let batches = same_step.flat_map(|steps| steps.chunks(MAX_BATCH_LOGINS)).map(<[WorkItem]>::to_vec);
        batches.chain(alone.into_iter().map(|work| vec![work])).collect()
    }

    fn has_slot_for_ending(&self, slot: &Slot, limit: usize) -> bool {
        let running = self.lock_running();
        let (here, everywhere) = (running.count(slot), running.total(|it| matches!(it, Slot::Ending(_))));
        let factor = if here == 0 { ENDING_OVERCOMMIT_FACTOR } else { 1 };
        here < limit.max(MIN_ENDING_SLOTS)
            && everywhere < self.context.concurrent_steps.max(MIN_ENDING_SLOTS) * factor
    }

    fn start_ordinary_steps(
        self: &Arc<Self>,
        steps: &TaskTracker,
        state: &State,
        backlog: &Backlog,
        ready: impl Fn(Job) -> Option<WorkItem>,
    ) {
        let taken = self.lock_running().total(|slot| matches!(slot, Slot::Ordinary(_) | Slot::Routine(_)));
        let mut free = self.context.concurrent_steps.saturating_sub(taken);
        // Finding a limit parses the target's parameters, and hundreds of steps may wait for one target.
        let mut free_at = BTreeMap::new();
        for BacklogEntry { job, target, is_routine } in &backlog.jobs {
            if free == 0 {
                break;
            }
            let here = free_at.entry(target).or_insert_with(|| self.free_slots_at(state, target.as_ref()));
            if here.total > 0
                && (here.routine > 0 || !is_routine)
                && !self.is_running(*job)
                && let Some(work) = ready(*job)
            {
                let slot = if *is_routine { Slot::Routine } else { Slot::Ordinary };
                self.start(steps, vec![work], slot(target.clone()));
                free -= 1;
                here.total -= 1;
                here.routine -= usize::from(*is_routine);
            }
        }
    }

    /// Routine rotations get half of a target's limit. With all of it, they would keep the server so busy that a
    /// revocation takes three times as long.
    fn free_slots_at(&self, state: &State, name: Option<&TargetName>) -> FreeSlots {
        let target = name.and_then(|name| state.targets().get(name));
        let limit = target.map_or(usize::MAX, |it| self.context.executor.max_concurrent_steps(it));
        let running = self.lock_running();
        let routine = running.count(&Slot::Routine(name.cloned()));
        FreeSlots {
            total: limit.saturating_sub(routine + running.count(&Slot::Ordinary(name.cloned()))),
            routine: limit.div_ceil(2).saturating_sub(routine),
        }
    }

    /// Starts one step, or a batch of endings, in a free slot.
    fn start(self: &Arc<Self>, steps: &TaskTracker, work: Vec<WorkItem>, slot: Slot) {
        let jobs: Vec<Job> = work.iter().map(|work| work.job).collect();
        let mut running = self.lock_running();
        running.jobs.extend(&jobs);
        *running.slots.entry(slot.clone()).or_default() += 1;
        drop(running);
        let guard = StepGuard { worker: Arc::clone(self), jobs, slot };
        self.context.runtime.spawn(Box::pin(steps.track_future(async move {
            match &work[..] {
                [only] => run_attempts(&guard, only).await,
                _ => Box::pin(batch::run_batch(&guard, work)).await,
            }
        })));
    }

    /// Returns this node's attempts that this process is not running: they started before a restart, or the response to
    /// `Begin` was lost.
    fn orphaned_attempts(&self, state: &State) -> Vec<(Job, Attempt)> {
        let running = self.lock_running();
        state
            .attempts_of(self.context.node)
            .into_iter()
            .filter(|(job, _)| !running.jobs.contains(job))
            .collect()
    }

    /// Finishes orphaned attempts with an unknown outcome. Needs a linearizable read, because the local state may still
    /// hold an attempt that has just finished.
    async fn abandon_orphans(&self) {
        let Ok(state) = self.context.consensus.read().await else { return };
        let finish = |(job, attempt): (Job, Attempt)| async move {
            let outcome = StepOutcome::Unknown { message: "no node is running the attempt any more".into() };
            let finish = FinishAttempt { job, fence: attempt.fence, outcome, begin_next_on: None };
            commit_outcome(&self.context, (job, attempt.fence), finish.into(), attempt.deadline).await;
        };
        // A whole batch of endings may be among them.
        let orphans = stream::iter(self.orphaned_attempts(&state));
        orphans.for_each_concurrent(self.context.concurrent_steps, finish).await;
    }

    fn is_running(&self, job: Job) -> bool {
        self.lock_running().jobs.contains(&job)
    }

    fn lock_running(&self) -> MutexGuard<'_, RunningSteps> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
