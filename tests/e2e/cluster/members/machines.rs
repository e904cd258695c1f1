//! Simulated hosts. Each has its own directory with one node, and they share nothing but the network.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use harness::cluster::{PATIENT, output_with_retries, revolve};
use harness::{Child, eventually, port};
use revolve_client::{Client, Options, v1};
use tempfile::TempDir;

use super::WITHIN;

/// The file that names the failpoint at which a process crashes. All hosts share it.
const CRASH_FILE: &str = "crash";
/// How long a graceful shutdown may take.
const STOPS_WITHIN: Duration = Duration::from_secs(30);

/// A set of hosts. Dropping it kills their nodes and deletes their data.
pub struct Hosts {
    // Dropped first, so that the processes exit before their directories are deleted.
    running: BTreeMap<u64, Child>,
    listeners: BTreeMap<u64, Addresses>,
    dir: TempDir,
}

#[derive(Clone, Copy)]
struct Addresses {
    client: SocketAddr,
    peer: SocketAddr,
}

/// Asserts that a command exited with `code`, and returns its standard error.
pub fn expect_failure(output: &Output, code: i32) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    stderr
}

impl Hosts {
    /// Starts a one-node cluster, and grows it to `nodes` with join tokens.
    pub async fn start(nodes: u64) -> Self {
        let dir = tempfile::Builder::new().prefix("revolve-machines-").tempdir().unwrap();
        let mut hosts = Self { running: BTreeMap::new(), listeners: BTreeMap::new(), dir };
        let first = hosts.create_host();
        let Addresses { client, peer } = hosts.listeners[&first];
        let (client, peer) = (client.to_string(), peer.to_string());
        let init = ["cluster", "init", "--dir", &hosts.path(first, "node"), "--listen-client", &client];
        let output = revolve(init).args(["--listen-peer", &peer]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        hosts.relax_timeouts(first);
        hosts.start_node(first);
        hosts.wait_for_voters(&[1]).await;
        for node in 2..=nodes {
            assert_eq!(hosts.join(&[]).await, node);
        }
        let all: Vec<u64> = (1..=nodes).collect();
        hosts.wait_for_voters(&all).await;
        hosts
    }

    /// Creates a host that has only the root key. Returns its number, which must also become its node's ID.
    pub fn prepare_host(&mut self) -> u64 {
        let host = self.create_host();
        fs::copy(self.path(1, "node/root.key"), self.root_key(host)).unwrap();
        host
    }

    fn create_host(&mut self) -> u64 {
        let host = self.listeners.keys().next_back().map_or(1, |last| last + 1);
        let host_addresses =
            Addresses { client: port::loopback(port::free()), peer: port::loopback(port::free()) };
        self.listeners.insert(host, host_addresses);
        fs::create_dir(self.dir.path().join(host.to_string())).unwrap();
        host
    }

    /// Returns a path in a host's directory.
    pub fn path(&self, host: u64, name: &str) -> String {
        self.dir.path().join(host.to_string()).join(name).display().to_string()
    }

    /// Returns the path of the root key on a host.
    pub fn root_key(&self, host: u64) -> String {
        self.path(host, "root.key")
    }

    /// Returns the data directory of a host's node.
    pub fn data_dir(&self, host: u64) -> PathBuf {
        let name = if host == 1 { "node/node-1" } else { "node/data" };
        self.path(host, name).into()
    }

    /// Creates a join token.
    pub fn invite(&self, extra_args: &[&str]) -> String {
        let output = self.cli(&[&["cluster", "invite", "--reason", "a new machine"], extra_args].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    /// Runs `cluster join` on a host.
    pub fn request_join(&self, host: u64, token: &str, extra_args: &[&str]) -> Output {
        let Addresses { client, peer } = self.listeners[&host];
        let server = self.listeners[&self.running_host()].client.to_string();
        let (client, peer) = (client.to_string(), peer.to_string());
        let mut command =
            revolve(["cluster", "join", "--server", &server, "--dir", &self.path(host, "node")]);
        command.args(["--root-key-file", &self.root_key(host), "--listen-client", &client]);
        command.args(["--listen-peer", &peer]).args(extra_args).env("REVOLVE_JOIN_TOKEN", token);
        // A host that misses the response may retry, and is given the same ID.
        output_with_retries(&mut command, WITHIN)
    }

    /// Joins and starts a node on a new host, and returns its ID.
    pub async fn join(&mut self, extra_args: &[&str]) -> u64 {
        let (token, host) = (self.invite(&[]), self.prepare_host());
        self.join_at(host, &token, extra_args).await
    }

    /// Joins and starts a node on `host` with `token`, and returns its ID.
    pub async fn join_at(&mut self, host: u64, token: &str, extra_args: &[&str]) -> u64 {
        let output = self.request_join(host, token, extra_args);
        assert!(output.status.success(), "{output:?}");
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.trim(), self.path(host, &format!("node/node-{host}.toml")));
        self.relax_timeouts(host);
        self.start_node(host);
        let client = self.admin_of(host);
        eventually("the node to respond", WITHIN, async || {
            client.get_status(v1::GetStatusRequest {}).await.map(drop)
        })
        .await;
        host
    }

    fn relax_timeouts(&self, host: u64) {
        let file = self.path(host, &format!("node/node-{host}.toml"));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("{text}\n{PATIENT}")).unwrap();
    }

    fn configuration(&self, host: u64) -> String {
        let numbered = self.path(host, &format!("node/node-{host}.toml"));
        if fs::exists(&numbered).unwrap() { numbered } else { self.path(host, "node/node.toml") }
    }

    /// Starts a host's node.
    pub fn start_node(&mut self, host: u64) {
        let mut command = revolve(["server", "--config", &self.configuration(host)]);
        command.env("REVOLVE_LOG", "debug,h2=warn,hyper=warn,tower=warn");
        command.env("REVOLVE_CRASH_FILE", self.dir.path().join(CRASH_FILE));
        let dir = self.dir.path().join(host.to_string());
        self.running.insert(host, Child::spawn(&format!("node-{host}"), &dir, command));
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, host: u64) {
        self.running.remove(&host).unwrap().kill();
    }

    /// Suspends a node until [`Machines::resume`] is called.
    pub fn pause(&mut self, host: u64) {
        self.running.get_mut(&host).unwrap().pause();
    }

    /// Resumes a paused node.
    pub fn resume(&mut self, host: u64) {
        self.running.get_mut(&host).unwrap().resume();
    }

    /// Makes the first node that reaches this failpoint crash.
    pub fn crash_at(&self, point: &str) {
        fs::write(self.dir.path().join(CRASH_FILE), point).unwrap();
    }

    /// Stops a node gracefully and starts it again.
    pub async fn restart(&mut self, host: u64) {
        let mut process = self.running.remove(&host).unwrap();
        assert!(process.stop(STOPS_WITHIN).await.success());
        self.start_node(host);
    }

    /// Returns everything that a node has logged.
    pub fn log(&self, host: u64) -> String {
        self.running[&host].stderr()
    }

    /// Returns the exit code and output of `revolve health` for a host's node.
    pub fn health(&self, host: u64) -> (Option<i32>, String) {
        let output = revolve(["health", "--ready", "--config", &self.configuration(host)]).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&text).into_owned())
    }

    /// Returns the peer address of a host's node.
    pub fn peer(&self, host: u64) -> SocketAddr {
        self.listeners[&host].peer
    }

    /// Waits until a node exits with an error on its own, and returns its log.
    pub async fn wait_for_exit(&mut self, host: u64) -> String {
        let mut process = self.running.remove(&host).unwrap();
        let status = process.wait(WITHIN).await;
        assert!(!status.success(), "{status}");
        process.stderr()
    }

    /// Configures a node that has no ID yet to join through `server`.
    pub fn configure_to_join(&self, host: u64, server: u64) {
        let Addresses { client, peer } = self.listeners[&host];
        let server = self.listeners[&server].client;
        fs::create_dir(self.path(host, "node")).unwrap();
        let text = format!(
            "data = \"data\"\nroot_key_file = \"../root.key\"\n[listen]\nclient = \"{client}\"\npeer = \"{peer}\"\n\
             [join]\nservers = [\"{server}\"]\n\n{PATIENT}"
        );
        fs::write(self.path(host, "node/node.toml"), text).unwrap();
    }

    /// Reconfigures a host's node to admit nodes that have the root key but no token.
    pub async fn admit_by_root_key(&mut self, host: u64) {
        let file = self.path(host, &format!("node/node-{host}.toml"));
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("{text}\n[join]\nadmit = \"root-key\"\n")).unwrap();
        self.restart(host).await;
    }

    /// Runs `cluster <verb>` for a node with a reason and `--yes`. Retries while it is refused, because on a busy host a node can
    /// be briefly unreachable.
    pub async fn change_member(&self, verb: &str, node: u64, reason: &str) {
        let name = format!("node-{node}");
        eventually(format!("{verb} {name}"), WITHIN, async || {
            let output = self.cli(&["cluster", verb, &name, "--reason", reason, "--yes"]);
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        })
        .await;
    }

    /// Runs the CLI as admin against all running nodes, and retries while none responds.
    pub fn cli(&self, arguments: &[&str]) -> Output {
        let addresses: Vec<String> = self.running.keys().map(|host| self.url(*host)).collect();
        output_with_retries(&mut self.cli_to(&addresses, arguments), WITHIN)
    }

    /// Runs the CLI as admin once, against one node.
    pub fn cli_at(&self, host: u64, arguments: &[&str]) -> Output {
        self.cli_to(&[self.url(host)], arguments).output().unwrap()
    }

    fn cli_to(&self, addresses: &[String], arguments: &[&str]) -> Command {
        let mut command: Command = revolve(arguments.iter().copied());
        command.env("REVOLVE_ADDR", addresses.join(","));
        command.env("REVOLVE_TOKEN_FILE", self.path(1, "node/admin.token"));
        command.env("REVOLVE_CACERT", self.path(1, "node/ca.pem"));
        command.env("REVOLVE_CLIENT_CERT", self.path(1, "node/admin.pem"));
        command.env("REVOLVE_CLIENT_KEY", self.path(1, "node/admin.key"));
        command.env("REVOLVE_TIMEOUT", "30s").env("XDG_CONFIG_HOME", self.dir.path());
        command
    }

    /// Returns an admin client for one node.
    pub fn admin_of(&self, host: u64) -> Client {
        self.admin([self.url(host)])
    }

    /// Returns one client per host. Each knows all hosts and tries its own first.
    pub fn admin_of_each(&self) -> Vec<Client> {
        let urls: Vec<String> = self.listeners.keys().map(|host| self.url(*host)).collect();
        let client_of = |first| {
            let mut rotated = urls.clone();
            rotated.rotate_left(first);
            self.admin(rotated)
        };
        (0..urls.len()).map(client_of).collect()
    }

    fn admin(&self, urls: impl IntoIterator<Item = String>) -> Client {
        let read = |name: &str| fs::read_to_string(self.path(1, &format!("node/{name}"))).unwrap();
        let options = Options::new(urls)
            .token(read("admin.token").trim().to_owned().into())
            .ca(read("ca.pem"))
            .certificate(read("admin.pem"), read("admin.key").into());
        Client::connect(options).unwrap()
    }

    fn url(&self, host: u64) -> String {
        format!("https://{}", self.listeners[&host].client)
    }

    /// Returns a host whose node is running.
    fn running_host(&self) -> u64 {
        *self.running.keys().next().expect("no node is running")
    }

    /// Returns the leader according to a running node.
    pub async fn leader(&self) -> u64 {
        let client = self.admin_of(self.running_host());
        eventually("a leader", WITHIN, async || {
            let response = client.get_cluster(v1::GetClusterRequest {}).await.ok()?;
            (response.leader > 0).then_some(response.leader)
        })
        .await
    }

    /// Waits until every running node reports exactly these voters as reachable.
    pub async fn wait_for_voters(&self, expected: &[u64]) {
        for host in self.running.keys() {
            let client = self.admin_of(*host);
            eventually(format!("voters {expected:?} at host {host}"), WITHIN, async || {
                let response =
                    client.get_cluster(v1::GetClusterRequest {}).await.map_err(|e| e.to_string())?;
                let voters = response.members.iter().filter(|member| member.voter && member.reachable);
                let voters: Vec<u64> = voters.map(|member| member.id).collect();
                if voters == expected { Ok(()) } else { Err(format!("{:?}", response.members)) }
            })
            .await;
        }
    }

    /// Waits until `revolve health` reports a host's node as ready. A node that was just promoted first asks the others whether
    /// it may vote.
    pub async fn wait_until_ready(&self, host: u64) {
        let ready = (Some(0), "ready\n".to_owned());
        eventually(format!("host {host} to be ready"), WITHIN, async || {
            let health = self.health(host);
            if health == ready { Ok(()) } else { Err(health) }
        })
        .await;
    }

    /// Returns the cluster as a host's node sees it, or an error if the node does not respond.
    pub async fn seen_by(&self, host: u64) -> Result<v1::GetClusterResponse, String> {
        let response = self.admin_of(host).get_cluster(v1::GetClusterRequest {}).await;
        response.map_err(|error| error.to_string())
    }

    /// Waits until every running node knows a leader and exactly these voters, reachable or not, and no membership change is in
    /// progress.
    pub async fn wait_until_settled(&self, expected: &[u64]) {
        for host in self.running.keys() {
            eventually(format!("voters {expected:?}, settled, at host {host}"), WITHIN, async || {
                let seen = self.seen_by(*host).await?;
                let voters = seen.members.iter().filter(|member| member.voter);
                let voters: Vec<u64> = voters.map(|member| member.id).collect();
                let is_settled = seen.leader > 0 && !seen.changing && voters == expected;
                if is_settled { Ok(()) } else { Err(format!("{seen:?}")) }
            })
            .await;
        }
    }

    /// Returns the whole audit log.
    pub async fn audit(&self) -> Vec<v1::AuditRecord> {
        let client = self.admin_of(self.running_host());
        eventually("the whole audit log", WITHIN, async || {
            let stream = client.watch_audit(v1::WatchAuditRequest::default()).await;
            let mut stream = stream.map_err(|error| format!("{error:?}"))?;
            let mut records = Vec::new();
            while let Some(message) = stream.message().await.map_err(|status| status.to_string())? {
                records.extend(message.record);
            }
            Ok::<_, String>(records)
        })
        .await
    }
}
