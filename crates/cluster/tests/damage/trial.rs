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
    nodes::{Nodes, PATIENCE, ROOT_KEY, commit, has, until},
};

const BLOCK: usize = 4_096;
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
    names: u64,
}

impl DamageTrials {
    pub async fn prepare() -> Self {
        let mut nodes = Nodes::prepare(3).await;
        nodes.retention = LogRetention { snapshot_every: 20, kept_entries: 5, ..LogRetention::default() };
        for node in (1..=3).map(NodeId) {
            nodes.start(node).await;
        }
        nodes.leader().await;
        let mut trials = Self { nodes, names: 0 };
        trials.write(60).await;
        trials
    }

    pub async fn end(mut self) {
        self.nodes.stop_all().await;
    }

    /// Damages a file of one node, and waits until the node is sound again.
    pub async fn trial(&mut self, damage: Damage, seed: u64) -> (&'static str, Outcome) {
        let node = NodeId(1 + (seed + damage as u64) % 3);
        let mut random = Random(seed * 8 + damage as u64 + 1);
        let data = self.nodes.data(node);
        self.write(WRITES).await;
        let mut before = self.stop_when_acknowledged(node).await;
        let (kind, path) = if damage == Damage::OldCopy {
            let kind = pick_kind(&mut random, &["log.durable", "promises"]);
            let (path, old) = (data.join(kind), self.nodes.folder.path().join("old"));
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
        let what = format!("{damage:?}, seed {seed}, {}", path.display());
        let aside = self.nodes.folder.path().join("as-damaged");
        remove(&aside);
        copy(&data, &aside);
        log_output::clear();
        let started = self.nodes.try_start(node, &ROOT_KEY).await;
        started.unwrap_or_else(|error| panic!("{what}: {error:?}"));
        self.is_sound_again(node, &what).await;
        let renewed = fs::read(data.join("identity")).unwrap() != identity;
        if renewed || log_output::reports_damage() {
            return (kind, Outcome::Detected);
        }
        self.is_complete_alone(node, aside, &before, &what).await;
        (kind, Outcome::Harmless)
    }

    /// Starts the node from the damaged files, without the others. It must have everything, because the damaged part
    /// was not in use.
    async fn is_complete_alone(&self, node: NodeId, aside: PathBuf, before: &NodeContent, what: &str) {
        let mut settings = self.nodes.settings(node);
        settings.data_dir = aside;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        // The others refuse a node with another key.
        let alone = Cluster::start(settings, listener, &[&[7; 32]], CancellationToken::new()).await;
        let alone = alone.unwrap_or_else(|error| panic!("not noticed: {what}: {error:?}"));
        let log = alone.log_digests().unwrap();
        let applied = alone.status().applied;
        let first = log.keys().next().copied().unwrap_or(u64::MAX);
        for (index, entry) in &before.log {
            let kept = log.get(index) == Some(entry) || *index < first && Some(*index) <= applied;
            assert!(kept, "not noticed: {what}: entry {index} is gone");
        }
        until(&alone, |progress| progress.term >= before.term).await;
        if applied == before.applied {
            assert_eq!(alone.status().digest, before.digest, "not noticed: {what}");
        }
        alone.stop().await;
    }

    async fn write(&mut self, count: u64) {
        for _ in 0..count {
            commit(self.nodes.any(), &format!("name-{}", self.names)).await;
            self.names += 1;
        }
    }

    /// Stops the node when the leader knows that it has the whole log, because anything else counts as never
    /// acknowledged. Returns what the node had.
    async fn stop_when_acknowledged(&mut self, node: NodeId) -> NodeContent {
        let index = self.nodes.settled().await;
        let leader = self.nodes.node(self.nodes.leader().await).clone();
        eventually("acknowledged", &leader, || {
            let status = leader.status();
            !status.is_leader
                || status.node == node
                || status.peers.get(&node).is_some_and(|peer| peer.matched >= index)
        })
        .await;
        let one = self.nodes.node(node);
        let status = one.status();
        let (term, applied, digest) = (status.term, status.applied, status.digest);
        let before = NodeContent { log: one.log_digests().unwrap(), term, applied, digest };
        self.nodes.stop(node).await;
        before
    }

    /// It votes, and has the state and the log of the others.
    async fn is_sound_again(&self, node: NodeId, what: &str) {
        let one = self.nodes.node(node).clone();
        eventually(&format!("voting after {what}"), &one, || {
            let status = one.status();
            let known = self.nodes.running.values().all(|other| other.status().voters.contains(&node));
            known && status.admission == AdmissionStatus::Admitted && status.leader.is_some()
        })
        .await;
        self.nodes.settled().await;
        for other in self.nodes.running.values() {
            let state = other.local_state();
            let lost = (0..self.names).find(|name| !has(&state, &format!("name-{name}")));
            assert_eq!(lost, None, "after {what} `{}` lacks it", other.status().node);
            assert_eq!(other.status().fatal_error, None, "after {what}");
        }
        eventually(&format!("alike after {what}"), &one, || {
            let seen = self.nodes.running.values().map(|node| node.status());
            let mut seen = seen.map(|status| (status.applied, status.digest));
            let first = seen.next();
            seen.all(|other| Some(other) == first)
        })
        .await;
        self.logs_agree(what);
    }

    /// Committed entries are the same on all nodes.
    fn logs_agree(&self, what: &str) {
        let applied = self.nodes.running.values().map(|node| node.status().applied).min().flatten();
        let mut entries = BTreeMap::new();
        for node in self.nodes.running.values() {
            for (index, entry) in node.log_digests().unwrap() {
                let first = *entries.entry(index).or_insert(entry);
                assert!(first == entry || Some(index) > applied, "logs differ at {index} after {what}");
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
        let sound = fs::read(&path).unwrap();
        let mut bytes = sound.clone();
        damage_bytes(&mut bytes, damage, random);
        if bytes != sound {
            fs::write(&path, bytes).unwrap();
            return (kind, path);
        }
    }
}

async fn eventually(what: &str, node: &Cluster, mut condition: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < PATIENCE, "never {what}: {:?}", node.status());
        tokio::time::sleep(POLL).await;
    }
}

fn damage_bytes(bytes: &mut Vec<u8>, damage: Damage, random: &mut Random) {
    let place = random.below(bytes.len());
    let block = |place: usize| place / BLOCK * BLOCK;
    match damage {
        Damage::FlippedBit => bytes[place] ^= 1 << random.below(8),
        Damage::ZeroedBlock => {
            let end = (block(place) + BLOCK).min(bytes.len());
            bytes[block(place)..end].fill(0);
        }
        Damage::Truncated => bytes.truncate(place),
        Damage::SwappedBlocks => {
            let (one, other) = (block(place), block(random.below(bytes.len())));
            // The last block may be short.
            let length = BLOCK.min(bytes.len() - one.max(other));
            let before = bytes[one..one + length].to_vec();
            bytes.copy_within(other..other + length, one);
            bytes[other..other + length].copy_from_slice(&before);
        }
        Damage::OldCopy => unreachable!("it is not done to the bytes of a file"),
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
