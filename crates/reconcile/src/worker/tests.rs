use std::sync::atomic::{AtomicU64, Ordering};

use cluster::RaftProgress;
use futures::future::BoxFuture;
use model::{
    Actor,
    command::{
        AnnounceNode, Command, PutCredential, PutIdentity, PutSchedule, PutTarget, ReportReachable,
        TriggerSchedule,
    },
    name::NodeId,
    outcome::CommandOutcome,
    refusal::{Code, Refusal},
    resource::{
        credential::Strategy,
        schedule::{MisfirePolicy, RotationPolicy},
        target::SecretPolicy,
    },
    time::Span,
    timing::Timing,
};
use node::{
    consensus::{ClusterView, Consensus, ConsensusError},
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
    fn propose(&self, _: Actor, _: Command) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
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
    fn max_concurrent_steps(&self, _: &Target) -> usize {
        4
    }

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

/// Builds a state in which the first step of each of `count` rotations at one target is pending on node 1.
fn state_with_pending_steps(count: usize) -> Arc<State> {
    let cluster = FakeCluster::new();
    let setup: Vec<Command> = vec![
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
            without_approver: None,
            requires_review: None,
        }
        .into(),
    ];
    let rotation = |name: String| -> [Command; 3] {
        [
            PutCredential {
                name: name.parse().unwrap(),
                identity: "orders".parse().unwrap(),
                target: "db".parse().unwrap(),
                strategy: Strategy::SingleUser { username: name.clone() },
                stores: Vec::new(),
                workloads: Vec::new(),
                shared: None,
                adopt: None,
                unrotated: None,
                settings: Default::default(),
            }
            .into(),
            PutSchedule {
                name: name.parse().unwrap(),
                credential: name.parse().unwrap(),
                timing: Timing::Every { period: Span::days(30), phase: Span(0) },
                jitter: Span(0),
                misfire: MisfirePolicy::RunOnce,
                policy: RotationPolicy::default(),
                settings: Default::default(),
                job_wait: Span(0),
            }
            .into(),
            TriggerSchedule { name: name.parse().unwrap() }.into(),
        ]
    };
    for command in setup.into_iter().chain((0..count).flat_map(|index| rotation(format!("orders{index}")))) {
        cluster.apply("test", command).unwrap();
    }
    cluster.local()
}

/// Returns the context of node 1, which sees `count` pending steps.
fn lagging_node(count: usize, clock: &SleepClock) -> (ReconcileContext, Arc<LaggingConsensus>) {
    let lagging = Arc::new(LaggingConsensus {
        state: state_with_pending_steps(count),
        progress: watch::Sender::default(),
        proposals: AtomicU64::default(),
        clock: clock.clone(),
    });
    let context = ReconcileContext {
        node: NodeId(1),
        consensus: Arc::clone(&lagging) as Arc<dyn Consensus>,
        executor: Arc::new(NoExecutor),
        runtime: Arc::new(clock.clone()),
        concurrent_steps: 64,
    };
    (context, lagging)
}

#[tokio::test]
async fn routine_rotations_take_half_of_the_limit_of_their_target() {
    let worker = Arc::new(StepWorker {
        context: lagging_node(6, &SleepClock::default()).0,
        running: Mutex::default(),
        slot_freed: Notify::new(),
        shutdown: CancellationToken::new(),
    });
    for _ in 0..2 {
        worker.run_once(&TaskTracker::new(), &mut Backlog::default()).await;
        assert_eq!(worker.lock_running().jobs.len(), 2);
    }
}

#[tokio::test]
async fn a_lagging_node_does_not_keep_repeating_a_refused_proposal() {
    let clock = SleepClock::default();
    let (context, lagging) = lagging_node(1, &clock);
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
