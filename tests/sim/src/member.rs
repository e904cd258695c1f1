//! A simulated host: a disk, a clock, and the current run of its node with the reconcilers.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use cluster::{
    ClusterSettings, LogRetention, RaftProgress, RaftTiming,
    sim::{CrashLoss, SimDisk, SimNetwork, SimNode, time},
};
use futures::future::BoxFuture;
use model::{
    Actor, State,
    command::{AnnounceNode, Command},
    name::NodeId,
    outcome::CommandOutcome,
    time::Time,
};
use node::consensus::{ClusterView, Consensus, ConsensusError};
use reconcile::ReconcileContext;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::backup::SimArchive;
use crate::check::Checker;
use crate::check::Invariant;
use crate::clock::ClockSkew;
use crate::clock::VirtualRuntime;
use crate::executor::SimExecutor;
use crate::remote::Workers;
use crate::rng::SeededRng;
use crate::rng::derive;
use crate::target::SimTarget;
use crate::trace::Trace;
use crate::trace::lock;

/// Longer than the production timing, because a simulation spends most of its time on heartbeats.
const TIMING: RaftTiming = RaftTiming {
    heartbeat: Duration::from_millis(400),
    election_min: Duration::from_millis(1_200),
    election_max: Duration::from_millis(2_000),
};
/// Wait before a node that cannot announce itself tries again.
const ANNOUNCE_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Long enough that no full backup is due while a world settles.
const BACKUP_WINDOW: model::time::Span = model::time::Span::days(1);
/// The maximum number of concurrent steps on one node.
const CONCURRENT_STEPS: usize = 4;

/// The state shared by all hosts.
#[derive(Clone)]
pub(crate) struct SharedEnvironment {
    pub(crate) network: SimNetwork,
    pub(crate) target: SimTarget,
    pub(crate) workers: Workers,
    pub(crate) checker: Checker,
    /// Set if the world has a continuous backup.
    pub(crate) archive_rng: Option<Arc<Mutex<SeededRng>>>,
    pub(crate) trace: Trace,
}

/// One host of the cluster.
pub(crate) struct SimHost {
    pub(crate) id: NodeId,
    pub(crate) disk: SimDisk,
    pub(crate) skew: ClockSkew,
    settings: ClusterSettings,
    environment: SharedEnvironment,
    running: Mutex<Option<(SimNode, CancellationToken)>>,
    has_run: AtomicBool,
}

impl SimHost {
    pub(crate) fn new(
        id: NodeId,
        all_ids: &BTreeSet<NodeId>,
        retention: LogRetention,
        seed: u64,
        environment: SharedEnvironment,
    ) -> Self {
        let peers = all_ids.iter().map(|id| (*id, format!("{id}:1"))).collect();
        let mut settings = ClusterSettings::new(id, peers, PathBuf::new());
        settings.retention = retention;
        settings.timing = TIMING;
        let disk = SimDisk::new(derive(seed, 100 + id.0));
        Self {
            id,
            disk,
            skew: ClockSkew::default(),
            settings,
            environment,
            running: Mutex::default(),
            has_run: AtomicBool::new(false),
        }
    }

    /// The node, while it runs.
    pub(crate) fn node(&self) -> Option<SimNode> {
        lock(&self.running).as_ref().map(|(node, _)| node.clone())
    }

    /// Starts the node from what its disk holds.
    pub(crate) async fn start(&self) {
        if self.node().is_some() {
            return;
        }
        self.has_run.store(true, Ordering::Relaxed);
        let SharedEnvironment { network, target, workers, checker, archive_rng, trace } = &self.environment;
        trace.line(format_args!("{} starts", self.id));
        checker.on_node_started(self.id);
        let skew = self.skew.clone();
        let clock = Arc::new(move || skew.now());
        let started =
            Box::pin(SimNode::start(&self.settings, &self.disk, network, clock, checker.observer())).await;
        let node = match started {
            Ok(node) => node,
            Err(error) => return checker.fail(Invariant::NodesGoOn, format!("{}: {error}", self.id)),
        };
        let shutdown = CancellationToken::new();
        *lock(&self.running) = Some((node.clone(), shutdown.clone()));
        let context = ReconcileContext {
            node: self.id,
            consensus: Arc::new(SimConsensus { node: node.clone(), skew: self.skew.clone() }),
            executor: Arc::new(SimExecutor {
                node: node.clone(),
                target: target.clone(),
                workers: workers.clone(),
            }),
            runtime: Arc::new(VirtualRuntime(self.skew.clone())),
            concurrent_steps: CONCURRENT_STEPS,
        };
        time::spawn(reconcile::leader::run(context.clone(), shutdown.clone()));
        if let Some(rng) = archive_rng.clone() {
            let archive = Arc::new(SimArchive { node: node.clone(), checker: checker.clone(), rng });
            let setting = reconcile::backup::BackupSetting::On { archive, window: BACKUP_WINDOW };
            time::spawn(reconcile::backup::run(context.clone(), setting, shutdown.clone()));
        }
        time::spawn(reconcile::worker::run(context, shutdown));
        time::spawn(announce(node));
    }

    /// The node crashes, and finds an empty disk when it is started again.
    pub(crate) fn lose_disk(&self) {
        self.crash(CrashLoss::Nothing);
        self.disk.wipe();
        self.environment.checker.on_disk_wiped(self.id);
        self.environment.trace.line(format_args!("{} has lost its disk", self.id));
    }

    /// Whether the node was ever started.
    pub(crate) fn has_run(&self) -> bool {
        self.has_run.load(Ordering::Relaxed)
    }

    /// The node crashes, if it runs.
    pub(crate) fn crash(&self, loss: CrashLoss) {
        let Some((node, shutdown)) = lock(&self.running).take() else { return };
        let lost = node.crash(loss);
        shutdown.cancel();
        self.environment.trace.line(format_args!("{} crashes, {loss:?}, {lost} writes lost", self.id));
    }
}

/// Announces the node until the cluster confirms it or reports it removed.
async fn announce(node: SimNode) {
    let command =
        AnnounceNode { id: node.id(), client_address: format!("{}:2", node.id()), version: "1".to_owned() };
    while !node.is_dead() {
        if node.propose(node.id().to_string().into(), command.clone().into()).await.is_ok() {
            return;
        }
        time::sleep(ANNOUNCE_RETRY_DELAY).await;
    }
}

/// Returns a random running node.
pub(crate) fn any_node(members: &[SimHost], rng: &mut SeededRng) -> Option<SimNode> {
    let running: Vec<SimNode> = members.iter().filter_map(SimHost::node).collect();
    rng.one_of(&running).cloned()
}

/// Gives the reconcilers access to a simulated node.
struct SimConsensus {
    node: SimNode,
    skew: ClockSkew,
}

impl Consensus for SimConsensus {
    fn propose(
        &self,
        actor: Actor,
        command: Command,
    ) -> BoxFuture<'_, Result<CommandOutcome, ConsensusError>> {
        Box::pin(async move { Ok(self.node.propose(actor, command).await?) })
    }

    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, ConsensusError>> {
        Box::pin(async move { Ok(self.node.read().await?) })
    }

    fn local(&self) -> Arc<State> {
        self.node.local_state()
    }

    fn watch(&self) -> watch::Receiver<RaftProgress> {
        self.node.watch()
    }

    fn view(&self) -> ClusterView {
        let RaftProgress { applied, leader, term, is_leader } = self.node.progress();
        let reachable = self.node.reachable_peers().into_iter().filter(|id| *id != self.node.id()).collect();
        let applied = applied.unwrap_or_default();
        ClusterView {
            node: self.node.id(),
            leader,
            is_leader,
            reachable,
            term,
            applied,
            ..ClusterView::default()
        }
    }

    fn now(&self) -> Time {
        self.local().now().max(self.skew.now())
    }
}
