//! Runs the trials one after another on the same cluster.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use cluster::{AdmissionStatus, Cluster, LogRetention};
use model::{name::NodeId, table::StateDigest};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::{
    log_output,
    nodes::{Nodes, ROOT_KEY, WAIT_TIMEOUT, commit, has_identity, wait_for_progress},
};

const BLOCK_BYTES: usize = 4_096;
const POLL: Duration = Duration::from_millis(2);
/// Writes before each trial: enough for a snapshot and a purge every few trials.
const WRITES: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    FlippedBit,
    ZeroedBlock,
    Truncated,
    SwappedBlocks,
    OldCopy,
}

impl Damage {
    pub const ALL: [Self; 5] =
        [Self::FlippedBit, Self::ZeroedBlock, Self::Truncated, Self::SwappedBlocks, Self::OldCopy];
}

/// In either case the node is a voter again with the state and the log of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node has reported the damage, or has given up its storage.
    Detected,
    /// The node has not reported it, and still had everything with the damaged files alone.
    Harmless,
}

pub struct DamageTrials {
    nodes: Nodes,
    name_count: u64,
}

impl DamageTrials {
    pub async fn prepare() -> Self {
        let mut nodes = Nodes::prepare(3).await;
        nodes.retention = LogRetention { snapshot_every: 20, kept_entries: 5, ..LogRetention::default() };
        for node in (1..=3).map(NodeId) {
            nodes.start(node).await;
        }
        nodes.wait_for_leader().await;
        let mut trials = Self { nodes, name_count: 0 };
        trials.write(60).await;
        trials
    }

    pub async fn end(mut self) {
        self.nodes.stop_all().await;
    }

    /// Damages a file of one node, and waits until the node has recovered.
    pub async fn trial(&mut self, damage: Damage, seed: u64) -> (&'static str, Outcome) {
        let node = NodeId(1 + (seed + damage as u64) % 3);
        let mut random = Random(seed * 8 + damage as u64 + 1);
        let data = self.nodes.data_dir(node);
        self.write(WRITES).await;
        let mut before = self.stop_when_acknowledged(node).await;
        let (kind, path) = if damage == Damage::OldCopy {
            let kind = pick_kind(&mut random, &["log.durable", "promises"]);
            let (path, old) = (data.join(kind), self.nodes.dir.path().join("old"));
            remove(&old);
            copy(&path, &old);
            self.nodes.start(node).await;
            self.write(4 + seed % 30).await;
            before = self.stop_when_acknowledged(node).await;
            remove(&path);
            copy(&old, &path);
            (kind, path)
        } else {
            damage_some_file(&data, damage, &mut random)
        };
        let identity = fs::read(data.join("identity")).unwrap();
        let description = format!("{damage:?}, seed {seed}, {}", path.display());
        let damaged_copy = self.nodes.dir.path().join("as-damaged");
        remove(&damaged_copy);
        copy(&data, &damaged_copy);
        log_output::clear();
        let started = self.nodes.try_start(node, &ROOT_KEY).await;
        started.unwrap_or_else(|error| panic!("{description}: {error:?}"));
        self.wait_until_recovered(node, &description).await;
        let renewed = fs::read(data.join("identity")).unwrap() != identity;
        if renewed || log_output::reports_damage() {
            return (kind, Outcome::Detected);
        }
        self.assert_complete_alone(node, damaged_copy, &before, &description).await;
        (kind, Outcome::Harmless)
    }

    /// Starts the node from the damaged files, without the others. It must have everything, because the damaged part
    /// was not in use.
    async fn assert_complete_alone(
        &self,
        node: NodeId,
        damaged_copy: PathBuf,
        before: &NodeContent,
        description: &str,
    ) {
        let mut settings = self.nodes.settings(node);
        settings.data_dir = damaged_copy;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // The others refuse a node with another key.
        let alone = Cluster::start(settings, listener, &[&[7; 32]], CancellationToken::new()).await;
        let alone = alone.unwrap_or_else(|error| panic!("not noticed: {description}: {error:?}"));
        let log = alone.log_digests().unwrap();
        let applied = alone.status().applied;
        let first = log.keys().next().copied().unwrap_or(u64::MAX);
        for (index, entry) in &before.log {
            let is_kept = log.get(index) == Some(entry) || *index < first && Some(*index) <= applied;
            assert!(is_kept, "not noticed: {description}: entry {index} is gone");
        }
        wait_for_progress(&alone, |progress| progress.term >= before.term).await;
        if applied == before.applied {
            assert_eq!(alone.status().digest, before.digest, "not noticed: {description}");
        }
        alone.stop().await;
    }

    async fn write(&mut self, count: u64) {
        for _ in 0..count {
            commit(self.nodes.any(), &format!("name-{}", self.name_count)).await;
            self.name_count += 1;
        }
    }

    /// Stops the node when the leader knows that it has the whole log, because anything else counts as never
    /// acknowledged. Returns what the node had.
    async fn stop_when_acknowledged(&mut self, node: NodeId) -> NodeContent {
        let index = self.nodes.wait_until_settled().await;
        let leader = self.nodes.node(self.nodes.wait_for_leader().await).clone();
        eventually("acknowledged", &leader, || {
            let status = leader.status();
            !status.is_leader
                || status.node == node
                || status.peers.get(&node).is_some_and(|peer| peer.matched >= index)
        })
        .await;
        let handle = self.nodes.node(node);
        let status = handle.status();
        let (term, applied, digest) = (status.term, status.applied, status.digest);
        let before = NodeContent { log: handle.log_digests().unwrap(), term, applied, digest };
        self.nodes.stop(node).await;
        before
    }

    /// Waits until the node votes, and has the state and the log of the others.
    async fn wait_until_recovered(&self, node: NodeId, description: &str) {
        let handle = self.nodes.node(node).clone();
        eventually(&format!("voting after {description}"), &handle, || {
            let status = handle.status();
            let known = self.nodes.running.values().all(|other| other.status().voters.contains(&node));
            known && status.admission == AdmissionStatus::Admitted && status.leader.is_some()
        })
        .await;
        self.nodes.wait_until_settled().await;
        for other in self.nodes.running.values() {
            let state = other.local_state();
            let lost = (0..self.name_count).find(|name| !has_identity(&state, &format!("name-{name}")));
            assert_eq!(lost, None, "after {description} `{}` lacks it", other.status().node);
            assert_eq!(other.status().fatal_error, None, "after {description}");
        }
        eventually(&format!("alike after {description}"), &handle, || {
            let statuses = self.nodes.running.values().map(|node| node.status());
            let mut statuses = statuses.map(|status| (status.applied, status.digest));
            let first = statuses.next();
            statuses.all(|other| Some(other) == first)
        })
        .await;
        self.assert_logs_agree(description);
    }

    /// Committed entries are the same on all nodes.
    fn assert_logs_agree(&self, description: &str) {
        let applied = self.nodes.running.values().map(|node| node.status().applied).min().flatten();
        let mut entries = BTreeMap::new();
        for node in self.nodes.running.values() {
            for (index, entry) in node.log_digests().unwrap() {
                let first = *entries.entry(index).or_insert(entry);
                assert!(
                    first == entry || Some(index) > applied,
                    "logs differ at {index} after {description}"
                );
            }
        }
    }
}

/// What a node had when it was stopped.
struct NodeContent {
    log: BTreeMap<u64, (u64, [u8; 32])>,
    term: u64,
    applied: Option<u64>,
    digest: StateDigest,
}

/// More often from the log, the state and the snapshots, which have nearly all data.
fn pick_kind(random: &mut Random, others: &[&'static str]) -> &'static str {
    let kinds = ["log", "log", "log", "state", "state", "state", "snapshots", "snapshots"];
    let kinds = [&kinds[..], others].concat();
    kinds[random.below(kinds.len())]
}

/// Damages a file so that its content changes.
fn damage_some_file(data: &Path, damage: Damage, random: &mut Random) -> (&'static str, PathBuf) {
    loop {
        let kind = pick_kind(random, &["log.durable", "promises", "identity"]);
        let path = pick(&data.join(kind), random);
        let original = fs::read(&path).unwrap();
        let mut bytes = original.clone();
        damage_bytes(&mut bytes, damage, random);
        if bytes != original {
            fs::write(&path, bytes).unwrap();
            return (kind, path);
        }
    }
}

async fn eventually(description: &str, node: &Cluster, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(
            started_at.elapsed() < WAIT_TIMEOUT,
            "timed out waiting until {description}: {:?}",
            node.status()
        );
        tokio::time::sleep(POLL).await;
    }
}

fn damage_bytes(bytes: &mut Vec<u8>, damage: Damage, random: &mut Random) {
    let offset = random.below(bytes.len());
    let block = |offset: usize| offset / BLOCK_BYTES * BLOCK_BYTES;
    match damage {
        Damage::FlippedBit => bytes[offset] ^= 1 << random.below(8),
        Damage::ZeroedBlock => {
            let end = (block(offset) + BLOCK_BYTES).min(bytes.len());
            bytes[block(offset)..end].fill(0);
        }
        Damage::Truncated => bytes.truncate(offset),
        Damage::SwappedBlocks => {
            let (first_block, second_block) = (block(offset), block(random.below(bytes.len())));
            // The last block may be short.
            let length = BLOCK_BYTES.min(bytes.len() - first_block.max(second_block));
            let before = bytes[first_block..first_block + length].to_vec();
            bytes.copy_within(second_block..second_block + length, first_block);
            bytes[second_block..second_block + length].copy_from_slice(&before);
        }
        Damage::OldCopy => unreachable!("an old copy replaces whole files"),
    }
}

/// A random file that is not empty and was not set aside in an earlier trial.
fn pick(root: &Path, random: &mut Random) -> PathBuf {
    let mut files = Vec::new();
    list(root, &mut files);
    files.retain(|path| fs::metadata(path).unwrap().len() > 0);
    files.retain(|path| path.extension().is_none_or(|extension| extension != "damaged"));
    files.sort();
    files.swap_remove(random.below(files.len()))
}

fn list(path: &Path, files: &mut Vec<PathBuf>) {
    if !path.is_dir() {
        return files.push(path.to_path_buf());
    }
    for entry in fs::read_dir(path).unwrap() {
        list(&entry.unwrap().path(), files);
    }
}

fn copy(from: &Path, to: &Path) {
    if !from.is_dir() {
        fs::copy(from, to).unwrap();
        return;
    }
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        copy(&entry.path(), &to.join(entry.file_name()));
    }
}

fn remove(path: &Path) {
    if path.is_dir() {
        fs::remove_dir_all(path).unwrap();
    } else if path.exists() {
        fs::remove_file(path).unwrap();
    }
}

/// Splitmix64: the same seed always leads to the same damage.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).unwrap()
    }
}
