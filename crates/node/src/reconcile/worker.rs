//! Performs the pending steps that are assigned to this node. `Begin` is committed before the target is touched.
//! `Finish` is committed afterwards, with the fencing number that `Begin` returned.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{
    State, Work, caps,
    command::{Begin, Command, Finish},
    mutations::{Mutation, is_mutated},
    name::TargetName,
    outcome::{CommandEffect, Outcome},
    process::attempt::{Attempt, Failure, FailureClass, Job, Step, StepOutcome},
    time::{Span, Time},
    usage::Measurement,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{Context, runtime};
use crate::consensus::ConsensusError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Extra slots beyond all limits, reserved for revocations and for ending grants.
const RESERVE: usize = 4;
/// Pause before a failed proposal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

struct Worker {
    context: Context,
    /// The jobs running in this process, with their targets, so that no job is started twice.
    busy: Mutex<BTreeMap<Job, Option<TargetName>>>,
    slots: Arc<Semaphore>,
    /// For urgent steps, when all slots are taken or the target has no free one.
    reserve: Arc<Semaphore>,
    freed: Notify,
}

/// The slot and the `busy` entry of a running step. Both are released on drop, even after a panic.
struct Place {
    worker: Arc<Worker>,
    job: Job,
    slot: Option<OwnedSemaphorePermit>,
}

impl Drop for Place {
    fn drop(&mut self) {
        self.worker.busy().remove(&self.job);
        // Release the slot first, because the woken loop looks for a free one immediately.
        drop(self.slot.take());
        self.worker.freed.notify_one();
    }
}

/// Runs until `shutdown`, then waits for the running steps to finish.
pub async fn run(context: Context, shutdown: CancellationToken) {
    let slots = Arc::new(Semaphore::new(context.concurrent_steps));
    let reserve = Arc::new(Semaphore::new(RESERVE));
    let worker = Arc::new(Worker { context, busy: Mutex::default(), slots, reserve, freed: Notify::new() });
    let mut changes = worker.context.consensus.watch();
    let steps = TaskTracker::new();
    loop {
        changes.borrow_and_update();
        let max_wait = worker.run_once(&steps).await;
        let awake = tokio::select! {
            biased;
            awake = worker.context.wake(&mut changes, max_wait, &shutdown) => awake,
            () = worker.freed.notified() => !shutdown.is_cancelled(),
        };
        if !awake {
            break;
        }
    }
    steps.close();
    steps.wait().await;
}

impl Worker {
    /// Starts the pending steps, and returns how long to wait before checking again.
    async fn run_once(self: &Arc<Self>, steps: &TaskTracker) -> Duration {
        let Context { node, consensus, executor, runtime, .. } = &self.context;
        let (state, now) = (consensus.local(), runtime.now());
        if !self.orphans(&state).is_empty() {
            self.give_up_orphans().await;
        }
        let mut steps_per_target: BTreeMap<TargetName, usize> = BTreeMap::new();
        for target in self.busy().values().flatten() {
            *steps_per_target.entry(target.clone()).or_default() += 1;
        }
        // Finding a limit parses the target's parameters, and hundreds of steps may wait for one target.
        let mut limits = BTreeMap::new();
        for work in state.owed(*node, now) {
            if self.busy().contains_key(&work.job) || state.awaits_gate_calls(work.job, now) {
                continue;
            }
            let target = state.target_of_job(work.job).filter(|_| work.step != Step::Prepare);
            if let Some(target) = target {
                let limit = *limits.entry(&target.name).or_insert_with(|| executor.steps_at_once(target));
                let steps = steps_per_target.entry(target.name.clone()).or_default();
                if *steps >= limit {
                    continue;
                }
                *steps += 1;
            }
            let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else { break };
            self.start(steps, work, target.map(|target| target.name.clone()), slot);
        }
        // A revocation or the end of a grant must not wait for rotations, nor for measurements.
        for work in state.pressing(*node, now) {
            if self.busy().contains_key(&work.job) || state.lease_to_measure(work.job).is_some() {
                continue;
            }
            let Ok(slot) = Arc::clone(&self.reserve).try_acquire_owned() else { break };
            self.start(steps, work, None, slot);
        }
        let max_wait = state.next_work(now).map_or(POLL_INTERVAL, |at| runtime.until(at).min(POLL_INTERVAL));
        max_wait.max(Duration::from_millis(1))
    }

    fn start(
        self: &Arc<Self>,
        steps: &TaskTracker,
        work: Work,
        target: Option<TargetName>,
        slot: OwnedSemaphorePermit,
    ) {
        self.busy().insert(work.job, target);
        let guard = Place { worker: Arc::clone(self), job: work.job, slot: Some(slot) };
        self.context.runtime.spawn(Box::pin(steps.track_future(async move {
            perform(&guard.worker.context, &work).await;
        })));
    }

    /// Returns this node's attempts that this process is not running: they started before a restart, or the response to
    /// `Begin` was lost.
    fn orphans(&self, state: &State) -> Vec<(Job, Attempt)> {
        let busy = self.busy();
        state.attempts_of(self.context.node).into_iter().filter(|(job, _)| !busy.contains_key(job)).collect()
    }

    /// Finishes orphaned attempts with an unknown outcome. Needs a linearizable read, because the local state may still
    /// hold an attempt that has just finished.
    async fn give_up_orphans(&self) {
        let Ok(state) = self.context.consensus.read().await else { return };
        for (job, attempt) in self.orphans(&state) {
            let message = "nobody performs the attempt any more".to_owned();
            finish(&self.context, job, attempt.fence, StepOutcome::Unknown { message }, attempt.deadline)
                .await;
        }
    }

    fn busy(&self) -> MutexGuard<'_, BTreeMap<Job, Option<TargetName>>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The timeout starts before `Begin` is proposed, so it expires before the model's timeout, which starts at the commit.
async fn perform(context: &Context, work: &Work) {
    let measured = measure(context, work).await;
    let uptime_deadline = context.runtime.uptime() + runtime::duration(work.timeout);
    if is_mutated(Mutation::EffectBeforeIntent) {
        drop(act(context, work, 0, uptime_deadline).await);
    }
    if let Some(fence) = begin(context, work, measured).await {
        let deadline = context.runtime.now().plus(work.timeout).plus(caps::ATTEMPT_GRACE);
        let outcome = act(context, work, fence, uptime_deadline).await;
        finish(context, work.job, fence, outcome, deadline).await;
    }
}

/// Measures the activity of a lease's login if `work` is its first removal. This is read-only, so it needs no intent.
async fn measure(context: &Context, work: &Work) -> Option<Box<Measurement>> {
    if work.step != Step::Remove {
        return None;
    }
    let state = context.consensus.local();
    let lease = state.lease_to_measure(work.job)?;
    Some(Box::new(context.executor.measure(&state, lease).await))
}

/// Commits the intent and returns its fencing number. Returns `None` if another node has started the step, or it is no
/// longer pending.
async fn begin(context: &Context, work: &Work, measured: Option<Box<Measurement>>) -> Option<u64> {
    let command = Begin { job: work.job, step: work.step, node: context.node, measured };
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
async fn catch_up(context: &Context) {
    if let Err(error) = context.consensus.read().await {
        tracing::debug!(%error, "this node is behind");
    }
    context.runtime.sleep(RETRY_PAUSE).await;
}

/// Performs the step against the current state, which includes the intent.
async fn act(context: &Context, work: &Work, fence: u64, uptime_deadline: Duration) -> StepOutcome {
    let state = match context.consensus.read().await {
        Ok(state) => state,
        Err(error) => return failed(FailureClass::Retryable, error.to_string()),
    };
    let remaining = uptime_deadline.saturating_sub(context.runtime.uptime());
    if remaining.is_zero() {
        return failed(FailureClass::Retryable, "no time was left when the intent was committed".to_owned());
    }
    context.executor.perform(&state, work, fence, remaining).await.at(state.level())
}

/// Repeats the proposal until it is committed or refused. A second commit is refused as stale.
async fn finish(context: &Context, job: Job, fence: u64, outcome: StepOutcome, deadline: Time) {
    let command: Command = Finish { job, fence, outcome }.into();
    loop {
        match context.consensus.propose(context.actor(), command.clone()).await {
            Ok(outcome) => return report(job, fence, &outcome),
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

fn report(job: Job, fence: u64, outcome: &Outcome) {
    match outcome {
        Ok(_) => tracing::debug!(%job, fence, "attempt finished"),
        Err(refusal) => {
            tracing::info!(%job, fence, code = refusal.code.as_str(), %refusal, "outcome refused")
        }
    }
}

fn failed(class: FailureClass, message: String) -> StepOutcome {
    StepOutcome::Failed { failure: Failure { class, message }, retry_after: Span::seconds(1) }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use cluster::Progress;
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
            schedule::{Misfire, RotationPolicy},
            target::SecretPolicy,
        },
        timing::Timing,
    };
    use tokio::sync::watch;

    use super::*;
    use crate::{
        consensus::{ClusterView, Consensus},
        reconcile::{StepExecutor, runtime::Runtime},
        testing::FakeCluster,
    };

    /// A runtime whose clock advances only on `sleep`.
    #[derive(Clone, Default)]
    struct Patient(Arc<AtomicU64>);

    impl Patient {
        async fn wait(self, millis: u64) {
            self.0.fetch_add(millis, Ordering::SeqCst);
            tokio::task::yield_now().await;
        }

        fn waited(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
    }

    impl Runtime for Patient {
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
    struct Behind {
        state: Arc<State>,
        progress: watch::Sender<Progress>,
        proposals: AtomicU64,
        clock: Patient,
    }

    impl Consensus for Behind {
        fn propose(&self, _: String, _: Command) -> BoxFuture<'_, Result<Outcome, ConsensusError>> {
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

        fn watch(&self) -> watch::Receiver<Progress> {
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
            _: &'a Work,
            _: u64,
            _: Duration,
        ) -> BoxFuture<'a, StepOutcome> {
            unreachable!("nothing is begun")
        }
    }

    /// Builds a state in which the first step of a rotation is pending on node 1.
    fn owing() -> Arc<State> {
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
                misfire: Misfire::RunOnce,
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
        let clock = Patient::default();
        let behind = Arc::new(Behind {
            state: owing(),
            progress: watch::Sender::default(),
            proposals: AtomicU64::default(),
            clock: clock.clone(),
        });
        let context = Context {
            node: NodeId(1),
            consensus: Arc::clone(&behind) as Arc<dyn Consensus>,
            executor: Arc::new(NoExecutor),
            runtime: Arc::new(clock.clone()),
            concurrent_steps: 4,
        };
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(run(context, shutdown.clone()));
        let proposals = || behind.proposals.load(Ordering::SeqCst);
        while clock.waited() < 60_000 && proposals() < 1_000 {
            tokio::task::yield_now().await;
        }
        shutdown.cancel();
        running.await.unwrap();
        assert!((1..=12).contains(&proposals()), "{} in a minute", proposals());
    }
}
