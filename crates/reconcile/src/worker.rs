//! Performs the pending steps that are assigned to this node. `Begin` is committed before the target is touched.
//! `Finish` is committed afterwards, with the fencing number that `Begin` returned.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    State, WorkItem, caps,
    command::{BeginAttempt, Command, FinishAttempt},
    mutations::{Mutation, is_mutated},
    name::TargetName,
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::{Attempt, FailureClass, Job, Step, StepFailure, StepOutcome},
    time::{Span, Time},
    usage::UsageMeasurement,
};
use node::consensus::ConsensusError;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{ReconcileContext, runtime};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Extra slots beyond all limits, reserved for revocations and for ending grants.
const RESERVED_SLOTS: usize = 4;
/// Pause before a failed proposal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

struct StepWorker {
    context: ReconcileContext,
    /// The jobs running in this process, with their targets, so that no job is started twice.
    running_jobs: Mutex<BTreeMap<Job, Option<TargetName>>>,
    slots: Arc<Semaphore>,
    /// For urgent steps, when all slots are taken or the target has no free one.
    reserved_slots: Arc<Semaphore>,
    slot_freed: Notify,
}

/// The slot and the `running_jobs` entry of a running step. Both are released on drop, even after a panic.
struct StepGuard {
    worker: Arc<StepWorker>,
    job: Job,
    slot: Option<OwnedSemaphorePermit>,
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
    });
    let mut changes = worker.context.consensus.watch();
    let steps = TaskTracker::new();
    loop {
        changes.borrow_and_update();
        let max_wait = worker.run_once(&steps).await;
        let awake = tokio::select! {
            biased;
            awake = worker.context.wait_for_change(&mut changes, max_wait, &shutdown) => awake,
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
        let mut steps_per_target: BTreeMap<TargetName, usize> = BTreeMap::new();
        for target in self.lock_running_jobs().values().flatten() {
            *steps_per_target.entry(target.clone()).or_default() += 1;
        }
        // Finding a limit parses the target's parameters, and hundreds of steps may wait for one target.
        let mut limits = BTreeMap::new();
        for work in state.ready_work(*node, now) {
            if self.lock_running_jobs().contains_key(&work.job) || state.awaits_gate_calls(work.job, now) {
                continue;
            }
            let target = state.target_of_job(work.job).filter(|_| work.step != Step::Prepare);
            if let Some(target) = target {
                let limit =
                    *limits.entry(&target.name).or_insert_with(|| executor.max_concurrent_steps(target));
                let steps = steps_per_target.entry(target.name.clone()).or_default();
                if *steps >= limit {
                    continue;
                }
                *steps += 1;
            }
            let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else { break };
            self.start_step(steps, work, target.map(|target| target.name.clone()), slot);
        }
        // A revocation or the end of a grant must not wait for rotations, nor for measurements.
        for work in state.urgent_work(*node, now) {
            if self.lock_running_jobs().contains_key(&work.job) || state.lease_to_measure(work.job).is_some()
            {
                continue;
            }
            let Ok(slot) = Arc::clone(&self.reserved_slots).try_acquire_owned() else { break };
            self.start_step(steps, work, None, slot);
        }
        let max_wait =
            state.next_work_at(now).map_or(POLL_INTERVAL, |at| runtime.time_until(at).min(POLL_INTERVAL));
        max_wait.max(Duration::from_millis(1))
    }

    fn start_step(
        self: &Arc<Self>,
        steps: &TaskTracker,
        work: WorkItem,
        target: Option<TargetName>,
        slot: OwnedSemaphorePermit,
    ) {
        self.lock_running_jobs().insert(work.job, target);
        let guard = StepGuard { worker: Arc::clone(self), job: work.job, slot: Some(slot) };
        self.context.runtime.spawn(Box::pin(steps.track_future(async move {
            run_attempt(&guard.worker.context, &work).await;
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
            let message = "nobody performs the attempt any more".to_owned();
            commit_outcome(
                &self.context,
                job,
                attempt.fence,
                StepOutcome::Unknown { message },
                attempt.deadline,
            )
            .await;
        }
    }

    fn lock_running_jobs(&self) -> MutexGuard<'_, BTreeMap<Job, Option<TargetName>>> {
        self.running_jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The timeout starts before `Begin` is proposed, so it expires before the model's timeout, which starts at the commit.
async fn run_attempt(context: &ReconcileContext, work: &WorkItem) {
    let measured = measure_before_removal(context, work).await;
    let uptime_deadline = context.runtime.uptime() + runtime::to_duration(work.timeout);
    if is_mutated(Mutation::EffectBeforeIntent) {
        drop(execute_step(context, work, 0, uptime_deadline).await);
    }
    if let Some(fence) = commit_intent(context, work, measured).await {
        let deadline = context.runtime.now().plus(work.timeout).plus(caps::ATTEMPT_GRACE);
        let outcome = execute_step(context, work, fence, uptime_deadline).await;
        commit_outcome(context, work.job, fence, outcome, deadline).await;
    }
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
async fn commit_intent(
    context: &ReconcileContext,
    work: &WorkItem,
    measured: Option<Box<UsageMeasurement>>,
) -> Option<u64> {
    let command = BeginAttempt { job: work.job, step: work.step, node: context.node, measured };
    match context.consensus.propose(context.actor(), command.into()).await {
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

/// Performs the step against the current state, which includes the intent.
async fn execute_step(
    context: &ReconcileContext,
    work: &WorkItem,
    fence: u64,
    uptime_deadline: Duration,
) -> StepOutcome {
    let state = match context.consensus.read().await {
        Ok(state) => state,
        Err(error) => return failed_outcome(FailureClass::Retryable, error.to_string()),
    };
    let remaining = uptime_deadline.saturating_sub(context.runtime.uptime());
    if remaining.is_zero() {
        return failed_outcome(
            FailureClass::Retryable,
            "no time was left when the intent was committed".to_owned(),
        );
    }
    context.executor.perform(&state, work, fence, remaining).await.downgrade_to(state.level())
}

/// Repeats the proposal until it is committed or refused. A second commit is refused as stale.
async fn commit_outcome(
    context: &ReconcileContext,
    job: Job,
    fence: u64,
    outcome: StepOutcome,
    deadline: Time,
) {
    let command: Command = FinishAttempt { job, fence, outcome }.into();
    loop {
        match context.consensus.propose(context.actor(), command.clone()).await {
            Ok(outcome) => return log_outcome(job, fence, &outcome),
            Err(ConsensusError::Stopped) => return,
            Err(error) if context.runtime.now() > deadline => {
                tracing::warn!(%job, fence, %error, "failed to commit the outcome in time; a probe will determine it");
                return;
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
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use cluster::RaftProgress;
    use futures::future::BoxFuture;
    use model::{
        command::{
            AnnounceNode, PutCredential, PutIdentity, PutSchedule, PutTarget, ReportReachable,
            TriggerSchedule,
        },
        name::NodeId,
        refusal::{Code, Refusal},
        resource::{
            credential::Strategy,
            schedule::{MisfirePolicy, RotationPolicy},
            target::SecretPolicy,
        },
        timing::Timing,
    };
    use node::{
        consensus::{ClusterView, Consensus},
        testing::FakeCluster,
    };
    use tokio::sync::watch;

    use super::*;
    use crate::{StepExecutor, runtime::ReconcileRuntime};

    /// A runtime whose clock advances only on `sleep`.
    #[derive(Clone, Default)]
    struct SleepClock(Arc<AtomicU64>);

    impl SleepClock {
        async fn wait(self, millis: u64) {
            self.0.fetch_add(millis, Ordering::SeqCst);
            tokio::task::yield_now().await;
        }

        fn waited(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
    }

    impl ReconcileRuntime for SleepClock {
        fn now(&self) -> Time {
            FakeCluster::new().now().plus(Span::hours(1)).plus(Span(self.waited()))
        }

        fn uptime(&self) -> Duration {
            Duration::from_millis(self.waited())
        }

        fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
            Box::pin(self.clone().wait(u64::try_from(duration.as_millis()).unwrap()))
        }

        fn spawn(&self, task: BoxFuture<'static, ()>) {
            drop(tokio::spawn(task));
        }
    }

    /// A node that sees old work because it is cut off from the others, but not from the leader.
    struct LaggingConsensus {
        state: Arc<State>,
        progress: watch::Sender<RaftProgress>,
        proposals: AtomicU64,
        clock: SleepClock,
    }

    impl Consensus for LaggingConsensus {
        fn propose(&self, _: String, _: Command) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
            self.proposals.fetch_add(1, Ordering::SeqCst);
            Box::pin(async { Ok(Err(Refusal::new(Code::WrongStep, "it was done"))) })
        }

        fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>> {
            Box::pin(async {
                self.clock.clone().wait(5_000).await;
                Err(ConsensusError::NoLeader)
            })
        }

        fn local(&self) -> Arc<State> {
            Arc::clone(&self.state)
        }

        fn watch(&self) -> watch::Receiver<RaftProgress> {
            self.progress.subscribe()
        }

        fn view(&self) -> ClusterView {
            ClusterView::default()
        }

        fn now(&self) -> Time {
            self.clock.now()
        }
    }

    struct NoExecutor;

    impl StepExecutor for NoExecutor {
        fn bootstrap_commands(&self, _: &State) -> Vec<Command> {
            Vec::new()
        }

        fn perform<'a>(
            &'a self,
            _: &'a State,
            _: &'a WorkItem,
            _: u64,
            _: Duration,
        ) -> BoxFuture<'a, StepOutcome> {
            unreachable!("nothing is begun")
        }
    }

    /// Builds a state in which the first step of a rotation is pending on node 1.
    fn state_with_pending_step() -> Arc<State> {
        let cluster = FakeCluster::new();
        let user = "orders_user".to_owned();
        let commands: Vec<Command> = vec![
            AnnounceNode { id: NodeId(1), client_address: "a:1".into(), version: "0".into() }.into(),
            ReportReachable { nodes: [NodeId(1)].into() }.into(),
            PutIdentity {
                name: "orders".parse().unwrap(),
                owner: "payments".into(),
                purpose: "takes orders".into(),
                workload: "api".into(),
                environment: "test".into(),
                review_by: Time::MAX,
                authentication: None,
                autonomy: model::resource::identity::Autonomy::default(),
                hours: None,
                keys_from: None,
                declared_tasks: None,
                api_access: None,
            }
            .into(),
            PutTarget {
                name: "db".parse().unwrap(),
                provider: "postgres".into(),
                params: [("host".to_owned(), "db".to_owned())].into(),
                admin: None,
                secrets: SecretPolicy::default(),
                break_glass_roles: Vec::new(),
                network: None,
                profile: None,
            }
            .into(),
            PutCredential {
                name: "orders-db".parse().unwrap(),
                identity: "orders".parse().unwrap(),
                target: "db".parse().unwrap(),
                strategy: Strategy::SingleUser { username: user },
                stores: Vec::new(),
                workloads: Vec::new(),
                shared: None,
                adopt: None,
                unrotated: None,
                settings: Default::default(),
            }
            .into(),
            PutSchedule {
                name: "monthly".parse().unwrap(),
                credential: "orders-db".parse().unwrap(),
                timing: Timing::Every { period: Span::days(30), phase: Span(0) },
                jitter: Span(0),
                misfire: MisfirePolicy::RunOnce,
                policy: RotationPolicy::default(),
                settings: Default::default(),
                job_wait: Span(0),
            }
            .into(),
            TriggerSchedule { name: "monthly".parse().unwrap() }.into(),
        ];
        for command in commands {
            cluster.apply("test", command).unwrap();
        }
        cluster.local()
    }

    #[tokio::test]
    async fn a_lagging_node_does_not_keep_repeating_a_refused_proposal() {
        let clock = SleepClock::default();
        let lagging = Arc::new(LaggingConsensus {
            state: state_with_pending_step(),
            progress: watch::Sender::default(),
            proposals: AtomicU64::default(),
            clock: clock.clone(),
        });
        let context = ReconcileContext {
            node: NodeId(1),
            consensus: Arc::clone(&lagging) as Arc<dyn Consensus>,
            executor: Arc::new(NoExecutor),
            runtime: Arc::new(clock.clone()),
            concurrent_steps: 4,
        };
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(run(context, shutdown.clone()));
        let proposals = || lagging.proposals.load(Ordering::SeqCst);
        while clock.waited() < 60_000 && proposals() < 1_000 {
            tokio::task::yield_now().await;
        }
        shutdown.cancel();
        running.await.unwrap();
        assert!((1..=12).contains(&proposals()), "{} in a minute", proposals());
    }
}
