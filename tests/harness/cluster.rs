//! A cluster of real `revolve server` processes on loopback, each with its own data directory and log.

mod commands;

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::ExitStatus,
    time::Duration,
};

use nix::sys::signal::Signal;
use revolve_client::{Client, Options, v1};
use secrecy::SecretString;
use tempfile::TempDir;
use tls::AuthorityKind;

pub use self::commands::{output_with_retries, revolve, revolve_at};
use crate::{
    Child,
    answer::retry_expecting_success,
    bad_disk,
    certificates::Authorities,
    eventually, false_clock,
    network::{Network, Wiring},
    power,
};

/// How long a cluster may take to elect a leader and respond on a busy host.
pub const CLUSTER_READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Long Raft timeouts, so that no leader or node is considered dead on a host that is busy with other tests.
pub const PATIENT: &str = "[timing]\nheartbeat_ms = 150\nelection_min_ms = 1000\nelection_max_ms = 2000\n";
/// Short Raft timeouts, for tests whose faults are brief and must be detected while they last.
pub const QUICK: &str = "[timing]\nheartbeat_ms = 100\nelection_min_ms = 500\nelection_max_ms = 1000\n";
/// The request timeout. It is generous because a busy host is slow, and a request that times out has an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The default log filter of the nodes.
const LOG_FILTER: &str = "info,openraft=warn,chunked_wal=warn,server=debug,node=debug,reconcile=debug,http_api=debug,dashboard=debug,cluster=debug,workers=debug,provider=debug";
/// The log filter for tests that search for leaks. It includes every Raft step, which is very verbose.
const VERBOSE_LOG_FILTER: &str = "debug,h2=warn,hyper=warn,tower=warn";

/// How a cluster is set up.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes. The default is one, because three take three times the processor time.
    pub nodes: u64,
    /// Environment of every node's process, such as crash points.
    pub environment: Vec<(String, String)>,
    /// How the nodes are connected.
    pub wiring: Wiring,
    /// The Raft timeouts: [`PATIENT`] or [`QUICK`].
    pub timing: &'static str,
    /// Whether the nodes' disks lose unsynced writes on a power cut. See [`crate::power::Power`].
    pub volatile: bool,
    /// Whether disk faults can be injected. See [`crate::bad_disk`].
    pub bad_disks: bool,
    /// Whether the nodes' wall clocks can be set, see [`crate::false_clock`].
    pub false_clocks: bool,
    /// How far those clocks are ahead when a node starts.
    pub clocks_ahead: Duration,
    /// Whether each node has its own root key file. See [`Cluster::root_key_file`].
    pub own_root_keys: bool,
    /// The entries of `[limits]` in every node's configuration, in addition to the minimum schedule interval.
    pub limits: Vec<(String, u64)>,
    /// Whether the client port uses mutual TLS. Otherwise it uses plaintext, or whatever the wiring requires.
    pub mutual_tls: bool,
    /// The CA, in PEM format, with which clients verify the nodes. Defaults to the cluster's own CA.
    pub ca: Option<String>,
    /// Text to append to every node's configuration.
    pub configuration: String,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            nodes: 1,
            environment: Vec::new(),
            wiring: Wiring::Direct,
            timing: PATIENT,
            volatile: false,
            bad_disks: false,
            false_clocks: false,
            clocks_ahead: Duration::ZERO,
            own_root_keys: false,
            limits: Vec::new(),
            mutual_tls: false,
            ca: None,
            configuration: String::new(),
        }
    }
}

impl Setup {
    /// For a test that breaks a node, or in which it matters which node does the work.
    #[must_use]
    pub fn three_nodes() -> Self {
        Self { nodes: 3, ..Self::default() }
    }

    /// Enables verbose logging on the nodes, so that a leaked secret would show up.
    #[must_use]
    pub fn with_verbose_logs(mut self) -> Self {
        self.environment.push(("REVOLVE_LOG".to_owned(), VERBOSE_LOG_FILTER.to_owned()));
        self
    }
}

/// A cluster of real processes. Dropping it kills them and removes what they stored.
#[derive(Debug)]
pub struct Cluster {
    // Declared first, so that the process exits before its directory is removed.
    nodes: BTreeMap<u64, Option<Child>>,
    network: Network,
    folder: TempDir,
    setup: Setup,
}

impl Cluster {
    /// Starts a single node and returns once it responds.
    pub async fn start() -> Self {
        Self::start_with(Setup::default()).await
    }

    /// Starts three nodes and returns once they have a leader and each of them responds.
    pub async fn start_three_nodes() -> Self {
        Self::start_with(Setup::three_nodes()).await
    }

    /// Starts a cluster and returns once it has a leader and every node is ready.
    ///
    /// # Panics
    ///
    /// If the cluster does not form.
    pub async fn start_with(setup: Setup) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-cluster-").tempdir().expect("a temporary directory");
        let init = revolve(["server", "init", "--nodes", "1", "--dir"]).arg(folder.path()).output();
        let init = init.expect("`revolve` can be run");
        assert!(init.status.success(), "{}", String::from_utf8_lossy(&init.stderr));
        let network = Network::create(setup.wiring, setup.nodes, folder.path()).await;
        let ids = 1..=setup.nodes;
        for id in ids.clone() {
            let text = configuration_text(id, &network, &setup);
            fs::write(configuration_path(folder.path(), id), text).expect("the test directory is writable");
            if setup.own_root_keys {
                fs::copy(folder.path().join("root.key"), folder.path().join(root_key_file(id, &setup)))
                    .expect("the root key of the cluster");
            }
        }
        if setup.mutual_tls {
            let authorities = Authorities::of(folder.path());
            let admin = authorities.client("admin");
            let write = |name, text: &str| write_private(&folder.path().join(name), text);
            let own = authorities.authority(AuthorityKind::Client).pem();
            write("ca.pem", setup.ca.as_deref().unwrap_or(own));
            write("admin.pem", &admin.pem);
            write("admin.key", &admin.key_pem);
        }
        let mut cluster = Self { nodes: ids.map(|id| (id, None)).collect(), network, folder, setup };
        for id in 1..=cluster.setup.nodes {
            cluster.start_node(id);
        }
        cluster.leader().await;
        for id in cluster.running() {
            cluster.ready(id).await;
        }
        cluster
    }

    /// Waits until a node reports that it is ready: it participates and knows a leader. Other nodes may know the leader earlier.
    pub async fn ready(&self, id: u64) {
        let client = self.client_of(id);
        eventually(format!("node {id} to be ready"), CLUSTER_READY_TIMEOUT, async || {
            let response = client.get_cluster(v1::GetClusterRequest {}).await;
            let unready = response.map_err(|error| format!("{error:?}"))?.unready;
            if unready.is_empty() { Ok(()) } else { Err(unready.join("; ")) }
        })
        .await;
    }

    /// Starts a stopped node from its data directory.
    ///
    /// # Panics
    ///
    /// If it is running.
    pub fn start_node(&mut self, id: u64) {
        let mut command = revolve(["server", "--config"]);
        command
            .arg(configuration_path(self.folder.path(), id))
            .env("REVOLVE_LOG", LOG_FILTER)
            .env("RUST_BACKTRACE", "1");
        command.envs(self.setup.environment.iter().cloned());
        if self.setup.volatile {
            power::preload_journaling(&mut command, self.folder.path(), id);
        }
        if self.setup.bad_disks {
            bad_disk::command(&mut command, self.folder.path(), id);
        }
        if self.setup.false_clocks {
            false_clock::command(&mut command, self.folder.path(), id, self.setup.clocks_ahead);
        }
        let command = self.network.wrap_command(id, command);
        let node = self.nodes.get_mut(&id).expect("a node of this cluster");
        assert!(node.is_none(), "node {id} is already running");
        *node = Some(Child::spawn(&format!("node-{id}"), self.folder.path(), command));
    }

    /// Sets how far the fake clocks of the nodes that start from now on are ahead.
    pub fn set_clocks_ahead(&mut self, ahead: Duration) {
        self.setup.clocks_ahead = ahead;
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    pub fn kill_node(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a node of this cluster");
        if let Some(mut process) = node.take() {
            process.kill();
        }
    }

    /// Stops a node with SIGTERM and returns its exit status and standard error. It can be started again.
    ///
    /// # Panics
    ///
    /// If the node is not running, or does not exit before `within` has passed.
    pub async fn stop_node(&mut self, id: u64, within: Duration) -> (ExitStatus, String) {
        self.stop_node_with(id, Signal::SIGTERM, within).await
    }

    /// Like [`Cluster::stop_node`], with another signal.
    ///
    /// # Panics
    ///
    /// If the node is not running, or does not exit before `within` has passed.
    pub async fn stop_node_with(
        &mut self,
        id: u64,
        signal: Signal,
        within: Duration,
    ) -> (ExitStatus, String) {
        let process = self.process(id);
        process.signal(signal);
        let status = process.wait(within).await;
        let stderr = process.stderr();
        self.nodes.insert(id, None);
        (status, stderr)
    }

    /// Suspends a running node until [`Cluster::resume_node`] is called.
    ///
    /// # Panics
    ///
    /// If it is not running.
    pub fn pause_node(&mut self, id: u64) {
        self.process(id).pause();
    }

    /// Resumes a paused node.
    ///
    /// # Panics
    ///
    /// If it is not running.
    pub fn resume_node(&mut self, id: u64) {
        self.process(id).resume();
    }

    fn process(&mut self, id: u64) -> &mut Child {
        let node = self.nodes.get_mut(&id).and_then(Option::as_mut);
        node.unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// How the nodes are connected.
    #[must_use]
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// The ids of all nodes, including stopped ones.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the nodes that have exited on their own since they were started. They can be started again.
    pub fn reap(&mut self) -> Vec<u64> {
        let mut ended = Vec::new();
        for (id, node) in &mut self.nodes {
            if node.as_mut().is_some_and(|process| process.exit_status().is_some()) {
                *node = None;
                ended.push(*id);
            }
        }
        ended
    }

    /// Waits for a node to exit on its own and returns its exit status and standard error. It can be started again.
    ///
    /// # Panics
    ///
    /// If the node is not running, or does not exit before `within` has passed.
    pub async fn wait_for_exit(&mut self, id: u64, within: Duration) -> (ExitStatus, String) {
        let process = self.process(id);
        let status = process.wait(within).await;
        let stderr = process.stderr();
        self.nodes.insert(id, None);
        (status, stderr)
    }

    /// The process ids of the running nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.values().flatten().map(Child::pid).collect()
    }

    /// The ids of the running nodes.
    #[must_use]
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.is_some()).map(|(id, _)| *id).collect()
    }

    /// Waits until a majority of the nodes agrees on a running leader, and returns its id.
    pub async fn leader(&self) -> u64 {
        let clients: Vec<(u64, Client)> =
            self.running().into_iter().map(|id| (id, self.client_of(id))).collect();
        eventually("a leader", CLUSTER_READY_TIMEOUT, async || {
            let mut votes = BTreeMap::<u64, usize>::new();
            let mut unreachable = Vec::new();
            for (id, client) in &clients {
                match client.get_cluster(v1::GetClusterRequest {}).await {
                    Ok(response) => *votes.entry(response.leader).or_default() += 1,
                    Err(error) => unreachable.push(format!("node {id}: {error}")),
                }
            }
            let agreed = votes.iter().find(|(leader, count)| {
                **leader != 0 && **count * 2 > self.nodes.len() && clients.iter().any(|(id, _)| id == *leader)
            });
            agreed.map(|(leader, _)| *leader).ok_or(format!("votes per leader {votes:?}, {unreachable:?}"))
        })
        .await
    }

    /// A client of all nodes with the admin token.
    #[must_use]
    pub fn admin(&self) -> Client {
        self.client(self.admin_token())
    }

    /// A client of all nodes with this token.
    ///
    /// # Panics
    ///
    /// If the addresses cannot be used.
    #[must_use]
    pub fn client(&self, token: SecretString) -> Client {
        let options = self.with_connection_settings(Options::new(self.addresses())).token(token);
        Client::connect(options).expect("the address is valid")
    }

    /// A client of one node with the admin token.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    #[must_use]
    pub fn client_of(&self, id: u64) -> Client {
        Client::connect(self.options_of(id)).expect("the address is valid")
    }

    /// The options for connecting to one node with the admin token.
    ///
    /// # Panics
    ///
    /// If there is no such node.
    #[must_use]
    pub fn options_of(&self, id: u64) -> Options {
        self.with_connection_settings(Options::new([self.url(id)])).token(self.admin_token())
    }

    /// A node's client address, as `host:port`.
    #[must_use]
    pub fn client_address(&self, id: u64) -> String {
        let url = self.url(id);
        url.rsplit_once('/').map_or(url.clone(), |(_, address)| address.to_owned())
    }

    /// The address on which a node listens for its peers.
    #[must_use]
    pub fn peer_address(&self, id: u64) -> SocketAddr {
        self.network.peer(id)
    }

    fn url(&self, id: u64) -> String {
        if self.setup.mutual_tls {
            return format!("https://{}", self.network.client(id));
        }
        self.network.url(id)
    }

    fn with_connection_settings(&self, options: Options) -> Options {
        let options = Options { timeout: REQUEST_TIMEOUT, ..options };
        if !self.setup.mutual_tls {
            return self.network.with_trusted_ca(options);
        }
        let read = |name| fs::read_to_string(self.folder.path().join(name)).expect("a file of the cluster");
        options.ca(read("ca.pem")).certificate(read("admin.pem"), read("admin.key").into())
    }

    fn addresses(&self) -> Vec<String> {
        self.nodes.keys().map(|id| self.url(*id)).collect()
    }

    /// The admin token that `revolve server init` created.
    ///
    /// # Panics
    ///
    /// If the token file is missing.
    #[must_use]
    pub fn admin_token(&self) -> SecretString {
        fs::read_to_string(self.token_file()).expect("the token file of the cluster").trim().to_owned().into()
    }

    /// The file with the admin token.
    #[must_use]
    pub fn token_file(&self) -> PathBuf {
        self.folder.path().join("admin.token")
    }

    /// The path of a node's root key file. A test may change the file if each node has its own.
    #[must_use]
    pub fn root_key_file(&self, id: u64) -> PathBuf {
        self.folder.path().join(root_key_file(id, &self.setup))
    }

    /// The directory with all data, logs and keys of the cluster.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Issues a token for `principal` and returns it.
    ///
    /// # Panics
    ///
    /// If the cluster refuses.
    pub async fn token(&self, name: &str, principal: &str, role: &str) -> SecretString {
        let request = v1::IssueTokenRequest {
            name: name.into(),
            principal: principal.into(),
            role: role.into(),
            ..Default::default()
        };
        self.issue_with_retries(request).await
    }

    /// Issues a token that acts on behalf of `consumer` and returns it.
    ///
    /// # Panics
    ///
    /// If the cluster refuses.
    pub async fn consumer_token(&self, consumer: &str) -> SecretString {
        let request = v1::IssueTokenRequest {
            name: format!("{consumer}-token"),
            role: "consumer".into(),
            consumer: consumer.into(),
            ..Default::default()
        };
        self.issue_with_retries(request).await
    }

    async fn issue_with_retries(&self, request: v1::IssueTokenRequest) -> SecretString {
        let (admin, mut attempts) = (self.admin(), 0);
        let issued = retry_expecting_success("a token", CLUSTER_READY_TIMEOUT, async || {
            attempts += 1;
            // If a response was lost, the token cannot be retrieved and its name is taken, so a retry needs a new name.
            let name =
                if attempts == 1 { request.name.clone() } else { format!("{}-{attempts}", request.name) };
            admin.issue_token(v1::IssueTokenRequest { name, ..request.clone() }).await
        });
        issued.await.token.into()
    }
}

fn configuration_path(folder: &Path, id: u64) -> PathBuf {
    folder.join(format!("node-{id}.toml"))
}

fn root_key_file(id: u64, setup: &Setup) -> String {
    if setup.own_root_keys { format!("root-{id}.key") } else { "root.key".to_owned() }
}

fn configuration_text(id: u64, network: &Network, setup: &Setup) -> String {
    let root_key = root_key_file(id, setup);
    let limits: String = setup.limits.iter().map(|(name, number)| format!("{name} = {number}\n")).collect();
    let peers: String =
        network.peers_of(id).iter().map(|(id, peer)| format!("{id} = \"{peer}\"\n")).collect();
    let (client, peer) = (network.client(id), network.peer(id));
    let tls = network.tls().map_or_else(String::new, |(certificate, key)| {
        format!("[tls]\ncert_file = \"{}\"\nkey_file = \"{}\"\n", certificate.display(), key.display())
    });
    let client_tls = match (setup.mutual_tls, network.tls()) {
        (true, _) => "mutual",
        (false, Some(_)) => "server",
        (false, None) => "off",
    };
    format!(
        "node = {id}\ndata = \"node-{id}\"\nroot_key_file = \"{root_key}\"\nbootstrap_token_file = \"admin.token\"\n\
         exec_folder = \"programs\"\n\
         [listen]\nclient_tls = \"{client_tls}\"\nclient = \"{client}\"\npeer = \"{peer}\"\n\
         [peers]\n{peers}{tls}\
         {}[limits]\nschedule_floor_ms = 1000\n{limits}{}",
        setup.timing, setup.configuration
    )
}

/// Writes a file that only its owner can read.
fn write_private(path: &Path, text: &str) {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .expect("the test directory is writable");
    file.write_all(text.as_bytes()).expect("the test file is accessible");
}
