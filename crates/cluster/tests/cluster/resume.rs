//! An interrupted snapshot transfer resumes after the intact frames that were already received.

use std::{
    fs,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use cluster::{Cluster, LogRetention};
use futures::future::join_all;
use model::{
    command::{Command, PutIdentity},
    name::NodeId,
    time::Time,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

use crate::nodes::{Nodes, WAIT_TIMEOUT, commit, commit_command, wait_for_progress};

/// Enough for several frames of a snapshot.
const ROWS: usize = 900;
/// Enough for many frames.
const LONG_ROWS: usize = 5_000;
/// The connection is cut after this many bytes.
const CUT_AFTER_BYTES: u64 = 6_000_000;
/// A frame is a length, a checksum and a body.
const LENGTH_BYTES: usize = 4;
const FRAME_HEAD_BYTES: usize = LENGTH_BYTES + 32;
const MAGIC_BYTES: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_resumes_after_the_intact_frames() {
    let mut nodes = Nodes::prepare(3).await;
    nodes.retention = LogRetention { snapshot_every: 20, kept_entries: 2, ..LogRetention::default() };
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    let leader = nodes.wait_for_leader().await;
    let lagging = NodeId(if leader == NodeId(3) { 2 } else { 3 });
    fill(nodes.node(leader)).await;
    nodes.wait_until_settled().await;

    // How many frames have arrived, which of them is damaged, and how many are intact.
    for (arrived, flipped, intact) in [(3, None, 3), (3, Some(2), 1), (0, None, 0)] {
        let log_end = nodes.node(lagging).status().last_log;
        nodes.stop(lagging).await;
        let snapshot = new_snapshot(&nodes, leader, log_end).await;
        let ends = frame_ends(&snapshot);
        let frames = ends.len() as u64 - 1;
        assert!(frames > 3, "{frames} frames");
        // The next frame has arrived partly.
        let mut part = snapshot[..ends[arrived] + 100].to_vec();
        if let Some(frame) = flipped {
            part[ends[frame] - 1] ^= 1;
        }
        let name: String = snapshot[MAGIC_BYTES + LENGTH_BYTES..MAGIC_BYTES + FRAME_HEAD_BYTES]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let snapshots_dir = nodes.data_dir(lagging).join("snapshots");
        fs::write(snapshots_dir.join(format!("{name}.part")), part).unwrap();
        fs::write(snapshots_dir.join("another.part"), b"of another snapshot").unwrap();

        nodes.start(lagging).await;
        let leader_status = nodes.node(leader).status();
        wait_for_progress(nodes.node(lagging), |progress| progress.applied >= leader_status.applied).await;
        let status = nodes.node(lagging).status();
        assert_eq!(status.snapshot_frames, frames - intact, "{arrived} arrived, flipped: {flipped:?}");
        nodes.wait_until_settled().await;
        assert_eq!(nodes.node(lagging).status().digest, nodes.node(leader).status().digest);
        let leftovers = fs::read_dir(&snapshots_dir).unwrap().map(|entry| entry.unwrap().path());
        let leftovers: Vec<PathBuf> =
            leftovers.filter(|path| path.extension().is_some_and(|extension| extension == "part")).collect();
        assert!(leftovers.is_empty(), "{leftovers:?}");
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_resumes_after_its_connection_is_cut() {
    let mut nodes = Nodes::prepare(3).await;
    nodes.retention = LogRetention { snapshot_every: 40, kept_entries: 2, ..LogRetention::default() };
    // The others reach the third node through a relay.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let lagging = NodeId(3);
    let (upstream, relay_address) =
        (nodes.addresses[&lagging].clone(), relay.local_addr().unwrap().to_string());
    for other in [NodeId(1), NodeId(2)] {
        nodes.configured.get_mut(&other).unwrap().insert(lagging, relay_address.clone());
    }
    let cut = Arc::new(AtomicBool::new(false));
    let relaying = tokio::spawn(relay_and_cut(relay, upstream, Arc::clone(&cut)));
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    if nodes.wait_for_leader().await == lagging {
        nodes.node(lagging).transfer_leadership(NodeId(1)).await.unwrap();
    }
    let leader = nodes.wait_for_leader().await;
    let log_end = nodes.node(lagging).status().last_log;
    nodes.stop(lagging).await;
    let mut seed = 1_u64;
    for first in (0..LONG_ROWS).step_by(500) {
        let puts = (first..first + 500).map(|row| {
            let [purpose, workload, environment] = [(); 3].map(|()| incompressible(&mut seed));
            commit_command(nodes.node(leader), long_row(row, purpose, workload, environment))
        });
        join_all(puts).await;
    }
    let snapshot = new_snapshot(&nodes, leader, log_end).await;
    assert!(snapshot.len() as u64 > CUT_AFTER_BYTES * 3 / 2, "{} bytes", snapshot.len());
    let frames = frame_ends(&snapshot).len() as u64 - 1;

    nodes.start(lagging).await;
    let leader_status = nodes.node(leader).status();
    wait_for_progress(nodes.node(lagging), |progress| progress.applied >= leader_status.applied).await;
    assert!(cut.load(Ordering::Relaxed), "the connection was cut");
    // Frames that had arrived and were not written yet are sent again, but not the whole first half.
    let received = nodes.node(lagging).status().snapshot_frames;
    assert!((frames..frames + frames / 3).contains(&received), "{received} frames were received of {frames}");
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(lagging).status().digest, nodes.node(leader).status().digest);
    nodes.stop_all().await;
    relaying.abort();
}

/// Relays connections to `upstream`. Cuts the first one that has carried [`CUT_AFTER_BYTES`], and no other.
async fn relay_and_cut(relay: TcpListener, upstream: String, cut: Arc<AtomicBool>) {
    loop {
        let (mut client, _) = relay.accept().await.unwrap();
        let (upstream, cut) = (upstream.clone(), Arc::clone(&cut));
        tokio::spawn(async move {
            let Ok(mut upstream) = TcpStream::connect(upstream).await else { return };
            let ((mut requests, mut replies), (mut from_upstream, mut to_upstream)) =
                (client.split(), upstream.split());
            let onward = async {
                let mut buffer = vec![0; 16 * 1024];
                let mut carried = 0;
                while let Ok(count @ 1..) = requests.read(&mut buffer).await {
                    carried += count as u64;
                    let is_cut = carried > CUT_AFTER_BYTES && !cut.swap(true, Ordering::Relaxed);
                    if is_cut || to_upstream.write_all(&buffer[..count]).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                () = onward => {}
                _ = tokio::io::copy(&mut from_upstream, &mut replies) => {}
            }
        });
    }
}

/// A thousand random letters.
pub fn incompressible(seed: &mut u64) -> String {
    let letter = || {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        char::from(b'0' + u8::try_from(*seed >> 58).unwrap())
    };
    std::iter::repeat_with(letter).take(1_000).collect()
}

pub fn long_row(row: usize, purpose: String, workload: String, environment: String) -> Command {
    PutIdentity {
        name: format!("row-{row}").parse().unwrap(),
        owner: "team".into(),
        purpose,
        workload,
        environment,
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

async fn fill(node: &Cluster) {
    let long = "x".repeat(1_000);
    let puts =
        (0..ROWS).map(|row| commit_command(node, long_row(row, long.clone(), long.clone(), long.clone())));
    join_all(puts).await;
}

/// Writes and purges until a node whose log ends at `log_end` needs a snapshot. Returns the content of the newest one,
/// which reaches to the last entry.
async fn new_snapshot(nodes: &Nodes, leader: NodeId, log_end: Option<u64>) -> Vec<u8> {
    let node = nodes.node(leader);
    for number in 0..60 {
        commit(node, &format!("later-{}-{number}", node.status().applied.unwrap())).await;
    }
    let started_at = Instant::now();
    while node.status().snapshot != node.status().applied || node.status().purged <= log_end {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "{:?}", node.status());
        // A snapshot that is already in progress ends at an earlier entry.
        node.trigger_snapshot().await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let files = fs::read_dir(nodes.data_dir(leader).join("snapshots")).unwrap();
    let mut files: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "snapshot"));
    files.sort();
    fs::read(files.last().unwrap()).unwrap()
}

/// Where each frame ends, the head first.
fn frame_ends(snapshot: &[u8]) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut offset = MAGIC_BYTES;
    while offset < snapshot.len() {
        let length = u32::from_le_bytes(snapshot[offset..offset + LENGTH_BYTES].try_into().unwrap());
        offset += FRAME_HEAD_BYTES + usize::try_from(length).unwrap();
        ends.push(offset);
    }
    ends
}
