//! Performs the steps of one job. `Begin` is committed before the target is touched. `Finish` is committed afterwards, with
//! the fencing number that `Begin` returned. From feature level 4 on, `Finish` also begins the job's next step if that is
//! ready. From level 5 on, a step that calls no other system needs no `Begin`: see [`RecordPrepared`] and [`FinishSteps`].

use std::{sync::Arc, time::Duration};

use model::{
    State, WorkItem, caps,
    command::{BeginAttempt, Command, FinishAttempt, FinishSteps, RecordPrepared},
    features::usage::UsageMeasurement,
    level::Level,
    mutations::{Mutation, is_mutated},
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::{FailureClass, Job, Step, StepFailure, StepOutcome},
    restore::ArchiveWait,
    time::{Span, Time},
};
use node::consensus::ConsensusError;

use super::StepGuard;
use crate::{ReconcileContext, runtime};

/// Pause before a failed proposal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a step with [`ArchiveWait::Briefly`] waits for the archive before it goes on.
const BRIEF_ARCHIVE_WAIT: Duration = Duration::from_secs(1);
/// How long an ending waits for a step that it has cancelled. If that step finishes, the ending need not be repeated.
const CANCELLATION_GRACE: Duration = Duration::from_secs(5);

/// Performs a step, and those of its job that are ready right after it. Each timeout starts before the step's intent is
/// proposed, so it expires before the model's timeout, which starts at the commit.
pub(super) async fn run_attempts(guard: &StepGuard, first: &WorkItem) {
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
            Some(outcome) = abandon_for_ending(context, job, fence) => outcome,
        };
        let begin_next_on = guard.may_continue(&context.consensus.local(), job).then_some(context.node);
        proposed_at = context.runtime.uptime();
        let command = add_internal_steps(context, FinishAttempt { job, fence, outcome, begin_next_on }).await;
        begun = commit_outcome(context, (job, fence), command, deadline).await;
    }
}

/// Returns true once the attempt is cancelled, if its step is `watch`. That step takes several seconds, and a revocation
/// must not wait for it.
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

/// Returns an unknown outcome once the attempt is cancelled and has delayed the end of a login for too long.
async fn abandon_for_ending(context: &ReconcileContext, job: Job, fence: u64) -> Option<StepOutcome> {
    let mut changes = context.consensus.watch();
    while !context.consensus.local().is_ending_delayed_by(job, fence) {
        changes.changed().await.ok()?;
    }
    context.runtime.sleep(CANCELLATION_GRACE).await;
    Some(StepOutcome::Unknown { message: "it was cancelled, and did not finish in time".into() })
}

/// Performs the internal steps that would follow `first` on a copy of the state. Returns one command for all steps.
async fn add_internal_steps(context: &ReconcileContext, first: FinishAttempt) -> Command {
    let (local, FinishAttempt { job, fence, .. }) = (context.consensus.local(), &first);
    let finished = local.begun_work(*job, *fence).map(|work| work.step);
    let internal_step_may_follow =
        matches!((job, finished), (Job::Rotation(_), Some(Step::Verify | Step::Publish | Step::Watch)));
    if !internal_step_may_follow || local.level() < Level::FIFTH {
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
    let (version, begins_next) = (state.version_to_prepare(job), guard.may_continue(&state, job));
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
pub(super) async fn catch_up(context: &ReconcileContext) {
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
            Err(reason) => {
                let message = format!("the step is not archived yet, so it was not performed; {reason}");
                return failed_outcome(FailureClass::Unreachable, message);
            }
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

/// Waits for the intent to reach the continuous backup, for as long as the step requires. Returns the state at that point.
async fn wait_for_archive(context: &ReconcileContext, job: Job, fence: u64) -> Result<Arc<State>, String> {
    let (mut changes, started) = (context.consensus.watch(), context.runtime.uptime());
    loop {
        changes.borrow_and_update();
        let state = context.consensus.local();
        if state.is_attempt_archived(fence) {
            return Ok(state);
        }
        let Some(work) = state.begun_work(job, fence) else { return Ok(state) };
        if let Some(problem) = state.archive_problem_blocking(job, work.step) {
            return Err(format!("waiting for the continuous backup: {problem}"));
        }
        let (wait, half_timeout) =
            (state.archive_wait(job, work.step), runtime::to_duration(work.timeout) / 2);
        let limit = match wait {
            ArchiveWait::Never => Duration::ZERO,
            ArchiveWait::Briefly => BRIEF_ARCHIVE_WAIT.min(half_timeout),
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
pub(super) async fn commit_outcome(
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

pub(super) fn failed_outcome(class: FailureClass, message: String) -> StepOutcome {
    StepOutcome::Failed { failure: StepFailure::new(class, message), retry_after: Span::seconds(1) }
}
