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
            without_approver: None,
            requires_review: None,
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
