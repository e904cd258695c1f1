//! A cluster whose nodes can run different versions. Unlike `harness::Cluster`, it uses the configuration files that
//! `revolve server init` of a release wrote, because those have to keep working too.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use harness::{Child, eventually, port, surroundings};
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Cli, DEADLINE, describe};

pub const NODE_IDS: [u64; 3] = [1, 2, 3];
/// Low limits, so that a short scenario leaves a snapshot and a truncated log on each node.
const LIMITS: &str = "[limits]\nsnapshot_every_entries = 30\nkept_entries = 5\n";
/// The directory of the continuous backup, beside the configuration files.
pub const ARCHIVE_DIRECTORY: &str = "archive";

pub struct Cluster {
    // Declared first, so that the processes are killed before their directory is removed.
    nodes: BTreeMap<u64, Child>,
    client_addresses: BTreeMap<u64, String>,
    cli: Cli,
    directory: TempDir,
}

impl Cluster {
    /// Creates a cluster with `binary` and waits until it is healthy.
    pub async fn create(binary: &Path, host: Ipv4Addr, nodes: &[u64], has_archive: bool) -> Self {
        let directory = temporary_directory();
        let init = format!("server init --dir . --nodes {}", nodes.len());
        Cli::new(binary.into(), directory.path().into()).run(&init).await;
        let mut added = format!("{}\n{LIMITS}", harness::cluster::PATIENT);
        if has_archive {
            fs::create_dir(directory.path().join(ARCHIVE_DIRECTORY)).unwrap();
            added = format!("{added}[history]\narchive = \"{ARCHIVE_DIRECTORY}\"\nbackup_days = 14\n");
        }
        for id in nodes {
            let path = config_path(directory.path(), *id);
            let config = fs::read_to_string(&path).unwrap();
            fs::write(path, format!("{config}\n{added}")).unwrap();
        }
        let mut cluster = Self::open(directory, binary.into(), host);
        cluster.start_all(binary).await;
        cluster
    }

    /// Moves the nodes configured in `directory` to free ports on `host`, without starting them.
    pub fn open(directory: TempDir, cli_binary: PathBuf, host: Ipv4Addr) -> Self {
        let mut new_addresses = BTreeMap::new();
        let mut client_addresses = BTreeMap::new();
        for id in NODE_IDS.into_iter().filter(|id| config_path(directory.path(), *id).exists()) {
            let path = config_path(directory.path(), id);
            let mut parts: Vec<String> =
                fs::read_to_string(&path).unwrap().split('"').map(Into::into).collect();
            for part in parts.iter_mut().filter(|part| part.starts_with("127.")) {
                let address = new_addresses.entry(part.clone());
                part.clone_from(address.or_insert_with(|| format!("{host}:{}", port::free())));
            }
            let key = parts.iter().position(|part| part.ends_with("\nclient = ")).expect("a client address");
            client_addresses.insert(id, parts[key + 1].clone());
            fs::write(path, parts.join("\"")).unwrap();
        }
        let urls: Vec<String> =
            client_addresses.values().map(|address| format!("http://{address}")).collect();
        let cli = Cli::new(cli_binary, directory.path().into())
            .with_env("REVOLVE_ADDR", urls.join(","))
            .with_env("REVOLVE_TIMEOUT", "30s")
            .with_token("admin");
        Self { nodes: BTreeMap::new(), client_addresses, cli, directory }
    }

    /// Shifts the wall clock of all nodes and commands that are started from now on.
    pub fn shift_clock(&mut self, offset_seconds: i64) {
        self.cli = self
            .cli
            .with_env("LD_PRELOAD", surroundings::faketime())
            .with_env("FAKETIME", format!("{offset_seconds:+}"))
            .with_env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// The command line, connected to all nodes as the admin.
    pub fn cli(&self) -> &Cli {
        &self.cli
    }

    /// The command line, connected to one node only.
    pub fn cli_for(&self, id: u64) -> Cli {
        self.cli.with_env("REVOLVE_ADDR", format!("http://{}", self.client_address(id)))
    }

    pub fn client_address(&self, id: u64) -> &str {
        &self.client_addresses[&id]
    }

    pub fn start_node(&mut self, id: u64, binary: &Path) {
        let command = self.cli.with_binary(binary.into()).command(&format!("server --config node-{id}.toml"));
        let node = Child::spawn(&format!("node-{id}"), self.path(), command);
        assert!(self.nodes.insert(id, node).is_none(), "node {id} was already running");
    }

    pub async fn start_all(&mut self, binary: &Path) {
        for id in Vec::from_iter(self.client_addresses.keys().copied()) {
            self.start_node(id, binary);
        }
        self.wait_until_healthy().await;
    }

    /// Shuts a node down gracefully.
    pub async fn stop_node(&mut self, id: u64) {
        self.assert_no_node_exited();
        let mut node = self.nodes.remove(&id).expect("the node is running");
        let status = node.stop(DEADLINE).await;
        assert!(status.success(), "node {id} stopped with {status}");
    }

    pub fn assert_no_node_exited(&mut self) {
        for (id, node) in &mut self.nodes {
            assert_eq!(node.exit_status(), None, "node {id} exited by itself");
        }
    }

    /// Waits until every running node reports a healthy cluster in which all members have announced their current
    /// address and use the highest format level that they share. Returns that level.
    pub async fn wait_until_healthy(&mut self) -> u64 {
        let mut level = 0;
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            level = eventually(format!("node {id} to report a healthy cluster"), DEADLINE, async || {
                self.assert_no_node_exited();
                let status = self.status(id).await?;
                let members = status["members"].as_array().unwrap();
                let announced = |member: &Value| {
                    member["clientAddress"] == self.client_address(member["id"].as_u64().unwrap())
                };
                let known_levels =
                    members.iter().map(|member| read_level(member, "knownLevel", "knownFeatureLevel"));
                let level = read_level(&status, "level", "featureLevel");
                if members.iter().all(announced) && known_levels.min() == Some(level) {
                    Ok(level)
                } else {
                    Err(status.to_string())
                }
            })
            .await;
        }
        level
    }

    /// Waits until all nodes have applied the same log and computed the same digest of their state.
    pub async fn wait_until_states_match(&self) {
        eventually("the same state on all nodes", DEADLINE, async || {
            let mut states = Vec::new();
            for id in NODE_IDS {
                let status = self.status(id).await?;
                states.push((
                    status["applied"].as_u64().unwrap(),
                    status["digest"].as_str().unwrap().to_owned(),
                ));
            }
            if states.iter().all(|state| *state == states[0]) { Ok(()) } else { Err(format!("{states:?}")) }
        })
        .await;
    }

    /// One node's `cluster status`, or an error unless it reports a healthy cluster.
    pub async fn status(&self, id: u64) -> Result<Value, String> {
        let output = self.cli_for(id).output("cluster status -o json").await;
        if !output.status.success() {
            return Err(describe(&output));
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap())
    }
}

pub fn temporary_directory() -> TempDir {
    tempfile::Builder::new().prefix("revolve-upgrade-").tempdir().unwrap()
}

fn config_path(directory: &Path, id: u64) -> PathBuf {
    directory.join(format!("node-{id}.toml"))
}

/// The command line of 0.2.0 prints a format level under another name. Nodes of 0.1.0, which have level 1, report none.
fn read_level(object: &Value, name: &str, name_in_0_2_0: &str) -> u64 {
    object[name].as_u64().or(object[name_in_0_2_0].as_u64()).unwrap_or(0).max(1)
}
