//! Nodes in one process, with real files and real connections over loopback.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::{Duration, Instant},
};

use cluster::{
    Cluster, ClusterSettings, LogRetention, ProposeError, RaftProgress, RaftTiming, RejoinPolicy, StartError,
};
use model::{
    State,
    command::{Command, PutIdentity},
    name::NodeId,
    time::Time,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub const ROOT_KEY: [u8; 32] = [42; 32];
/// Longest time that a test waits for anything.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two checks of a condition. Polling without a pause would take a core from the nodes.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Below the ports that Linux gives to outgoing connections: one of those could take the port of a node that is down,
/// even the connection that another node tries to make to it.
const PORTS: std::ops::Range<u16> = 12_000..20_000;

/// Long enough that a busy host does not change the leader, short enough to wait for a new one.
fn timing() -> RaftTiming {
    RaftTiming {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(1_000),
    }
}

/// A listener on a port that no other node of this process has.
async fn listener() -> TcpListener {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Test processes that run side by side start at different ports.
    let first_offset = u16::try_from(std::process::id() * 97 % PORTS.len() as u32).unwrap();
    for _ in PORTS {
        let offset = NEXT.fetch_add(1, Ordering::Relaxed) % PORTS.len() as u16;
        let port = PORTS.start + (first_offset + offset) % PORTS.len() as u16;
        if let Ok(listener) = TcpListener::bind(("127.0.0.1", port)).await {
            return listener;
        }
    }
    panic!("no port is free in {PORTS:?}")
}

/// The nodes of a cluster. Each keeps its address and data directory across restarts.
pub struct Nodes {
    pub dir: TempDir,
    pub addresses: BTreeMap<NodeId, String>,
    pub retention: LogRetention,
    pub timing: RaftTiming,
    pub rejoin: RejoinPolicy,
    /// Longest time that a proposal or a read waits.
    pub timeout: Duration,
    pub running: BTreeMap<NodeId, Cluster>,
    /// The addresses in the settings of each node.
    pub configured: BTreeMap<NodeId, BTreeMap<NodeId, String>>,
    listeners: BTreeMap<NodeId, TcpListener>,
}

impl Nodes {
    pub async fn prepare(count: u64) -> Self {
        let mut addresses = BTreeMap::new();
        let mut listeners = BTreeMap::new();
        for node in (1..=count).map(NodeId) {
            let listener = listener().await;
            addresses.insert(node, listener.local_addr().unwrap().to_string());
            listeners.insert(node, listener);
        }
        let dir = tempfile::tempdir().unwrap();
        Self {
            dir,
            retention: LogRetention::default(),
            timing: timing(),
            rejoin: RejoinPolicy::default(),
            timeout: Duration::from_secs(5),
            running: BTreeMap::new(),
            configured: addresses.keys().map(|node| (*node, addresses.clone())).collect(),
            addresses,
            listeners,
        }
    }

    pub async fn started(count: u64) -> Self {
        let mut nodes = Self::prepare(count).await;
        for node in (1..=count).map(NodeId) {
            nodes.start(node).await;
        }
        nodes.wait_for_leader().await;
        nodes
    }

    /// Prepares an address for a new node, whose settings name all nodes so far.
    pub async fn add(&mut self, node: NodeId) {
        let listener = listener().await;
        self.addresses.insert(node, listener.local_addr().unwrap().to_string());
        self.listeners.insert(node, listener);
        self.configured.insert(node, self.addresses.clone());
    }

    pub fn data_dir(&self, node: NodeId) -> PathBuf {
        self.dir.path().join(node.to_string())
    }

    pub fn settings(&self, node: NodeId) -> ClusterSettings {
        let mut settings = ClusterSettings::new(node, self.configured[&node].clone(), self.data_dir(node));
        settings.timing = self.timing;
        settings.retention = self.retention;
        settings.rejoin = self.rejoin;
        settings.timeout = self.timeout;
        settings
    }

    pub async fn try_start(&mut self, node: NodeId, root_key: &[u8; 32]) -> Result<(), StartError> {
        let listener = match self.listeners.remove(&node) {
            Some(listener) => listener,
            None => TcpListener::bind(&self.addresses[&node]).await.unwrap(),
        };
        let started =
            Cluster::start(self.settings(node), listener, &[root_key], CancellationToken::new()).await?;
        self.running.insert(node, started);
        Ok(())
    }

    pub async fn start(&mut self, node: NodeId) {
        self.try_start(node, &ROOT_KEY).await.unwrap();
    }

    pub async fn stop(&mut self, node: NodeId) {
        self.running.remove(&node).unwrap().stop().await;
    }

    pub async fn stop_all(&mut self) {
        for (_, node) in std::mem::take(&mut self.running) {
            node.stop().await;
        }
    }

    pub fn node(&self, node: NodeId) -> &Cluster {
        &self.running[&node]
    }

    pub fn any(&self) -> &Cluster {
        self.running.values().next().unwrap()
    }

    /// Waits until all running nodes agree on a running leader.
    pub async fn wait_for_leader(&self) -> NodeId {
        let started_at = Instant::now();
        let mut leader = None;
        'retry: loop {
            assert!(started_at.elapsed() < WAIT_TIMEOUT, "no leader");
            for node in self.running.values() {
                let reported_leader = wait_for_progress(node, |progress| {
                    progress.leader.is_some_and(|leader| self.running.contains_key(&leader))
                })
                .await
                .leader;
                if leader.is_some() && leader != reported_leader {
                    leader = reported_leader;
                    continue 'retry;
                }
                leader = reported_leader;
            }
            return leader.unwrap();
        }
    }

    /// Waits until all running nodes have applied the same entries, and returns the last index.
    pub async fn wait_until_settled(&self) -> Option<u64> {
        let mut highest = None;
        for node in self.running.values() {
            read(node).await;
            highest = highest.max(node.status().applied);
        }
        for node in self.running.values() {
            wait_for_progress(node, |progress| progress.applied >= highest).await;
        }
        highest
    }
}

pub async fn wait_for_progress(node: &Cluster, condition: impl Fn(&RaftProgress) -> bool) -> RaftProgress {
    let mut watch = node.watch();
    let result = tokio::time::timeout(WAIT_TIMEOUT, watch.wait_for(|progress| condition(progress))).await;
    *result.unwrap_or_else(|_| panic!("timed out waiting for progress: {:?}", node.status())).unwrap()
}

/// A linearizable read that is repeated while there is no leader.
pub async fn read(node: &Cluster) -> Arc<State> {
    let started_at = Instant::now();
    loop {
        match node.read().await {
            Ok(state) => return state,
            Err(error) => assert!(started_at.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
    }
}

pub fn put_identity(name: &str) -> Command {
    PutIdentity {
        name: name.parse().unwrap(),
        owner: "team".into(),
        purpose: "a test".into(),
        workload: "worker".into(),
        environment: "test".into(),
        review_by: Time(4_000_000_000_000),
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
    .into()
}

/// Proposes until the outcome is known. The command may run twice.
pub async fn commit(node: &Cluster, name: &str) {
    commit_command(node, put_identity(name)).await;
}

pub async fn commit_command(node: &Cluster, command: Command) {
    let started_at = Instant::now();
    loop {
        match node.propose("test".into(), command.clone()).await {
            Ok(outcome) => {
                outcome.unwrap();
                return;
            }
            Err(ProposeError::NoLeader | ProposeError::Unknown) if started_at.elapsed() < WAIT_TIMEOUT => {}
            Err(error) => panic!("{error}"),
        }
    }
}

pub fn has_identity(state: &Arc<State>, name: &str) -> bool {
    state.identities().contains(&name.parse().unwrap())
}
