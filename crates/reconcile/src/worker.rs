//! Performs the pending steps that are assigned to this node. `Begin` is committed before the target is touched.
//! `Finish` is committed afterwards, with the fencing number that `Begin` returned. From feature level 4 on, `Finish`
//! also begins the job's next step if that is ready. From level 5 on, a step that calls no other system needs no
//! `Begin`: see [`RecordPrepared`] and [`FinishSteps`].

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    State, WorkItem, caps,
    command::{BeginAttempt, Command, FinishAttempt, FinishSteps, RecordPrepared},
    features::usage::UsageMeasurement,
    level::Level,
    mutations::{Mutation, is_mutated},
    name::TargetName,
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::{Attempt, FailureClass, Job, Step, StepFailure, StepOutcome},
    resource::target::Target,
    restore::ArchiveWait,
    time::{Span, Time},
};
use node::consensus::ConsensusError;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{MIN_PAUSE, ReconcileContext, runtime};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Extra slots beyond all limits, reserved for revocations and for ending grants.
const RESERVED_SLOTS: usize = 4;
/// With no more waiting jobs than this, the worker reacts to each change without the usual pause, because the caller of a
/// lease waits for it.
const FEW_WAITING_JOBS: usize = 32;
/// Pause before a failed proposal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long an urgent step lets an archive that works catch up.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(1);

type RunningJobs = BTreeMap<Job, Option<TargetName>>;

struct StepWorker {
    context: ReconcileContext,
    /// The jobs running in this process, with their targets, so that no job is started twice.
    running_jobs: Mutex<RunningJobs>,
    slots: Arc<Semaphore>,
    /// For urgent steps, when all slots are taken or the target has no free one.
    reserved_slots: Arc<Semaphore>,
    slot_freed: Notify,
    shutdown: CancellationToken,
}

/// The slot and the `running_jobs` entry of a running step. Both are released on drop, even after a panic.
struct StepGuard {
    worker: Arc<StepWorker>,
    job: Job,
    slot: Option<OwnedSemaphorePermit>,
}

impl StepGuard {
    /// Whether the job may go on with its next step in this slot.
    fn may_continue(&self, state: &State) -> bool {
        state.level() >= Level::FOURTH && !self.worker.shutdown.is_cancelled()
    }
}

fn steps_at(running_jobs: &RunningJobs, target: &Target) -> usize {
    running_jobs.values().flatten().filter(|name| **name == target.name).count()
}

impl Drop for StepGuard {
    fn drop(&mut self) {
        self.worker.lock_running_jobs().remove(&self.job);
        // Release the slot first, because the woken loop looks for a free one immediately.
        drop(self.slot.take());
        self.worker.slot_freed.notify_one();
    }
}

/// Runs until `shutdown`, then waits for the running steps to finish.
pub async fn run(context: ReconcileContext, shutdown: CancellationToken) {
    let slots = Arc::new(Semaphore::new(context.concurrent_steps));
    let reserved_slots = Arc::new(Semaphore::new(RESERVED_SLOTS));
    let worker = Arc::new(StepWorker {
        context,
        running_jobs: Mutex::default(),
        slots,
        reserved_slots,
        slot_freed: Notify::new(),
        shutdown: shutdown.clone(),
    });
    let mut changes = worker.context.consensus.watch();
    let steps = TaskTracker::new();
    loop {
        changes.borrow_and_update();
        let max_wait = worker.run_once(&steps).await;
        let is_busy = worker.context.consensus.local().waiting_job_count() > FEW_WAITING_JOBS;
        let awake = tokio::select! {
            biased;
            awake = worker.context.wait_for_next_change(&mut changes, is_busy.then_some(MIN_PAUSE), max_wait, &shutdown) => awake,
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
    async fn run_once(self: &Arc<Self>, steps: &TaskTracker) -> Duration {
        let ReconcileContext { node, consensus, executor, runtime, .. } = &self.context;
        let (state, now) = (consensus.local(), runtime.now());
        if !self.orphaned_attempts(&state).is_empty() {
            self.abandon_orphans().await;
        }
        // Finding a limit parses the target's parameters, and hundreds of steps may wait for one target.
        let mut limits = BTreeMap::new();
        for work in state.ready_work(*node, now) {
            let running_jobs = self.lock_running_jobs();
            if running_jobs.contains_key(&work.job) || state.awaits_gate_calls(work.job, now) {
                continue;
            }
            let target = state.target_of_job(work.job);
            if let Some(target) = target {
                let limit =
                    *limits.entry(&target.name).or_insert_with(|| executor.max_concurrent_steps(target));
                if steps_at(&running_jobs, target) >= limit {
                    continue;
                }
            }
            let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else { break };
            self.start_step(steps, running_jobs, work, target.map(|target| target.name.clone()), slot);
        }
        // A revocation or the end of a grant must not wait for rotations, nor for measurements.
        for work in state.urgent_work(*node, now) {
            if self.lock_running_jobs().contains_key(&work.job) || state.lease_to_measure(work.job).is_some()
            {
                continue;
            }
            let Ok(slot) = Arc::clone(&self.reserved_slots).try_acquire_owned() else { break };
            self.start_step(steps, self.lock_running_jobs(), work, None, slot);
        }
        let max_wait =
            state.next_work_at(now).map_or(POLL_INTERVAL, |at| runtime.time_until(at).min(POLL_INTERVAL));
        max_wait.max(Duration::from_millis(1))
    }

    fn start_step(
        self: &Arc<Self>,
        steps: &TaskTracker,
        mut running_jobs: MutexGuard<'_, RunningJobs>,
        work: WorkItem,
        target: Option<TargetName>,
        slot: OwnedSemaphorePermit,
    ) {
        running_jobs.insert(work.job, target);
        drop(running_jobs);
        let guard = StepGuard { worker: Arc::clone(self), job: work.job, slot: Some(slot) };
        self.context.runtime.spawn(Box::pin(steps.track_future(async move {
            run_attempts(&guard, &work).await;
        })));
    }

    /// Returns this node's attempts that this process is not running: they started before a restart, or the response to
    /// `Begin` was lost.
    fn orphaned_attempts(&self, state: &State) -> Vec<(Job, Attempt)> {
        let running_jobs = self.lock_running_jobs();
        state
            .attempts_of(self.context.node)
            .into_iter()
            .filter(|(job, _)| !running_jobs.contains_key(job))
            .collect()
    }

    /// Finishes orphaned attempts with an unknown outcome. Needs a linearizable read, because the local state may still
    /// hold an attempt that has just finished.
    async fn abandon_orphans(&self) {
        let Ok(state) = self.context.consensus.read().await else { return };
        for (job, attempt) in self.orphaned_attempts(&state) {
            let message = "no node is running the attempt any more".to_owned();
            let outcome = StepOutcome::Unknown { message };
            let finish = FinishAttempt { job, fence: attempt.fence, outcome, begin_next_on: None };
            commit_outcome(&self.context, (job, attempt.fence), finish.into(), attempt.deadline).await;
        }
    }

    fn lock_running_jobs(&self) -> MutexGuard<'_, RunningJobs> {
        self.running_jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Performs a step, and those of its job that are ready right after it. Each timeout starts before the step's intent is
/// proposed, so it expires before the model's timeout, which starts at the commit.
async fn run_attempts(guard: &StepGuard, first: &WorkItem) {
    let (context, job) = (&guard.worker.context, first.job);
    let command = match generate_value(guard, first).await {
        Some(prepared) => prepared.into(),
        None => {
            let measured = measure_before_removal(context, first).await;
            BeginAttempt { job, step: first.step, node: context.node, measured }.into()
        }
    };
    let mut proposed_at = context.runtime.uptime();
    if is_mutated(Mutation::EffectBeforeIntent)
        && let Ok(state) = context.consensus.read().await
    {
        drop(context.executor.perform(&state, first, 0, runtime::to_duration(first.timeout)).await);
    }
    let mut begun = commit_intent(context, first, command).await;
    while let Some(fence) = begun {
        let deadline = context.runtime.now().plus(first.timeout).plus(caps::ATTEMPT_GRACE);
        let outcome = tokio::select! {
            biased;
            outcome = execute_step(context, job, fence, proposed_at) => outcome,
            true = is_watch_cancelled(context, job, fence) => return,
        };
        let begin_next_on = guard.may_continue(&context.consensus.local()).then_some(context.node);
        proposed_at = context.runtime.uptime();
        let command = add_internal_steps(context, FinishAttempt { job, fence, outcome, begin_next_on }).await;
        begun = commit_outcome(context, (job, fence), command, deadline).await;
    }
}

/// Returns true once the attempt is cancelled, if its step is `watch`. That step takes seconds, for which a revocation must
/// not wait.
async fn is_watch_cancelled(context: &ReconcileContext, job: Job, fence: u64) -> bool {
    let mut changes = context.consensus.watch();
    let step = || context.consensus.local().begun_work(job, fence).map(|work| work.step);
    while step() == Some(Step::Watch) && changes.changed().await.is_ok() {
        if step().is_none() {
            return true;
        }
    }
    false
}

/// Performs the internal steps that would follow `first` on a copy of the state, and returns the command that records all.
async fn add_internal_steps(context: &ReconcileContext, first: FinishAttempt) -> Command {
    let (local, FinishAttempt { job, fence, .. }) = (context.consensus.local(), &first);
    let finished = local.begun_work(*job, *fence).map(|work| work.step);
    let may_precede_one =
        matches!((job, finished), (Job::Rotation(_), Some(Step::Verify | Step::Publish | Step::Watch)));
    if !may_precede_one || local.level() < Level::FIFTH {
        return first.into();
    }
    let (mut state, mut finish, mut internal) = (State::clone(&local), first.clone(), Vec::new());
    let (now, actor) = (context.runtime.now(), context.actor().into());
    while let Ok(CommandEffect::Begun { fence }) = state.simulate(now, &actor, &finish.into())
        && state.is_attempt_archived(fence)
        && let Some(work) = state.begun_work(*job, fence)
        && let Some(outcome @ StepOutcome::Done { .. }) =
            context.executor.perform_if_internal(&state, &work).await
    {
        internal.push((work.step, outcome.clone()));
        finish = FinishAttempt { job: *job, fence, outcome, begin_next_on: first.begin_next_on };
    }
    if internal.is_empty() {
        return first.into();
    }
    FinishSteps { basis: local.job_digest(*job), first, internal }.into()
}

/// Performs `work` before anything is committed, if it only generates a value.
async fn generate_value(guard: &StepGuard, work: &WorkItem) -> Option<RecordPrepared> {
    let (context, job) = (&guard.worker.context, work.job);
    let state = context.consensus.local();
    if work.step != Step::Prepare || state.level() < Level::FIFTH {
        return None;
    }
    let StepOutcome::Prepared { principal, sealed } =
        context.executor.perform_if_internal(&state, work).await?
    else {
        return None;
    };
    let (version, begins_next) = (state.version_to_prepare(job), guard.may_continue(&state));
    Some(RecordPrepared { job, node: context.node, version, principal, sealed, begins_next })
}

/// Measures the activity of a lease's login if `work` is its first removal. This is read-only, so it needs no intent.
async fn measure_before_removal(
    context: &ReconcileContext,
    work: &WorkItem,
) -> Option<Box<UsageMeasurement>> {
    if work.step != Step::Remove {
        return None;
    }
    let state = context.consensus.local();
    let lease = state.lease_to_measure(work.job)?;
    Some(Box::new(context.executor.measure_lease(&state, lease).await))
}

/// Commits the intent and returns its fencing number. Returns `None` if another node has started the step, or it is no
/// longer pending.
async fn commit_intent(context: &ReconcileContext, work: &WorkItem, command: Command) -> Option<u64> {
    match context.consensus.propose(context.actor().into(), command).await {
        Ok(Ok(CommandEffect::Begun { fence })) => Some(fence),
        Ok(Ok(_)) => None,
        Ok(Err(refusal)) => {
            tracing::debug!(job = %work.job, step = work.step.as_str(), %refusal, "step not started");
            catch_up(context).await;
            None
        }
        Err(error) => {
            tracing::debug!(job = %work.job, step = work.step.as_str(), %error, "step not started");
            None
        }
    }
}

/// Waits until the local state reflects why a proposal was refused, so that a lagging node does not keep repeating it.
async fn catch_up(context: &ReconcileContext) {
    if let Err(error) = context.consensus.read().await {
        tracing::debug!(%error, "this node is behind");
    }
    context.runtime.sleep(RETRY_PAUSE).await;
}

/// Performs the step against a state that includes its intent, which was proposed at the uptime `proposed_at`.
async fn execute_step(
    context: &ReconcileContext,
    job: Job,
    fence: u64,
    proposed_at: Duration,
) -> StepOutcome {
    let mut state = context.consensus.local();
    // A node has applied its own proposals, unless it lags behind the leader.
    if state.begun_work(job, fence).is_none() {
        state = match context.consensus.read().await {
            Ok(state) => state,
            Err(error) => return failed_outcome(FailureClass::Retryable, error.to_string()),
        };
    }
    if !state.is_attempt_archived(fence) {
        state = match wait_for_archive(context, job, fence).await {
            Ok(state) => state,
            Err(reason) => return failed_outcome(FailureClass::Unreachable, reason),
        };
    }
    let Some(work) = state.begun_work(job, fence) else {
        return failed_outcome(FailureClass::Retryable, "it was cancelled before it started".to_owned());
    };
    let remaining =
        (proposed_at + runtime::to_duration(work.timeout)).saturating_sub(context.runtime.uptime());
    if remaining.is_zero() {
        return failed_outcome(
            FailureClass::Retryable,
            "no time was left when the intent was committed".to_owned(),
        );
    }
    context.executor.perform(&state, &work, fence, remaining).await.downgrade_to(state.level())
}

/// Waits as long as the step needs its intent to be in the continuous backup, and returns the state after that.
async fn wait_for_archive(context: &ReconcileContext, job: Job, fence: u64) -> Result<Arc<State>, String> {
    let (mut changes, started) = (context.consensus.watch(), context.runtime.uptime());
    loop {
        changes.borrow_and_update();
        let state = context.consensus.local();
        let Some(work) = state.begun_work(job, fence).filter(|_| !state.is_attempt_archived(fence)) else {
            return Ok(state);
        };
        if let Some(problem) = state.archive_problem_blocking(job, work.step) {
            return Err(format!("waiting for the continuous backup: {problem}"));
        }
        let (wait, half_timeout) =
            (state.archive_wait(job, work.step), runtime::to_duration(work.timeout) / 2);
        let limit = match wait {
            ArchiveWait::Never => Duration::ZERO,
            ArchiveWait::Briefly => ARCHIVE_PATIENCE.min(half_timeout),
            ArchiveWait::UntilArchived => half_timeout,
        };
        let remaining = (started + limit).saturating_sub(context.runtime.uptime());
        if remaining.is_zero() && wait == ArchiveWait::UntilArchived {
            return Err("waiting for the continuous backup, which is behind".to_owned());
        } else if remaining.is_zero() {
            return Ok(state);
        }
        tokio::select! {
            biased;
            changed = changes.changed() => changed.map_err(|_| "this node is shutting down".to_owned())?,
            () = context.runtime.sleep(remaining) => {}
        }
    }
}

/// Repeats the proposal until it is committed or refused. A second commit is refused as stale. Returns the fencing number
/// of the next step, if that has begun.
async fn commit_outcome(
    context: &ReconcileContext,
    (job, fence): (Job, u64),
    command: Command,
    deadline: Time,
) -> Option<u64> {
    loop {
        match context.consensus.propose(context.actor().into(), command.clone()).await {
            Ok(outcome) => {
                log_outcome(job, fence, &outcome);
                let Ok(CommandEffect::Begun { fence }) = outcome else { return None };
                return Some(fence);
            }
            Err(ConsensusError::Stopped) => return None,
            Err(error) if context.runtime.now() > deadline => {
                tracing::warn!(%job, fence, %error, "failed to commit the outcome in time; a probe will determine it");
                return None;
            }
            Err(error) => tracing::debug!(%job, fence, %error, "failed to commit the outcome; retrying"),
        }
        context.runtime.sleep(RETRY_PAUSE).await;
    }
}

fn log_outcome(job: Job, fence: u64, outcome: &CommandOutcome) {
    match outcome {
        Ok(_) => tracing::debug!(%job, fence, "attempt finished"),
        Err(refusal) => {
            tracing::info!(%job, fence, code = refusal.code.as_str(), %refusal, "outcome refused")
        }
    }
}

fn failed_outcome(class: FailureClass, message: String) -> StepOutcome {
    StepOutcome::Failed { failure: StepFailure { class, message }, retry_after: Span::seconds(1) }
}

#[cfg(test)]
mod tests;
