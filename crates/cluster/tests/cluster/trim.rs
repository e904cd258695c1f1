//! A log of large entries is purged by its bytes, long before Raft would do it for their number.

use std::time::{Duration, Instant};

use cluster::LogRetention;
use futures::future::join_all;
use model::name::NodeId;

use crate::{
    nodes::{Nodes, WAIT_TIMEOUT, commit_command, wait_for_progress},
    resume::{incompressible, long_row},
};

/// Rows of 3 kB, which fill more than two files of the log.
const ROWS: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_large_entries_is_purged_by_size_and_a_lagging_node_gets_a_snapshot() {
    let mut nodes = Nodes::prepare(3).await;
    nodes.retention =
        LogRetention { snapshot_every: 1_000_000, kept_entries: 500_000, kept_bytes: 1_000_000 };
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    let leader = nodes.wait_for_leader().await;
    let lagging = NodeId(if leader == NodeId(3) { 2 } else { 3 });
    nodes.wait_until_settled().await;
    let log_end = nodes.node(lagging).status().last_log;
    nodes.stop(lagging).await;
    let mut seed = 1;
    for first in (0..ROWS).step_by(500) {
        let puts = (first..first + 500).map(|row| {
            let [purpose, workload, environment] = [(); 3].map(|()| incompressible(&mut seed));
            commit_command(nodes.node(leader), long_row(row, purpose, workload, environment))
        });
        join_all(puts).await;
    }
    let started_at = Instant::now();
    loop {
        let status = nodes.node(leader).status();
        assert!(status.purged <= status.snapshot, "only what a snapshot covers is purged");
        if status.purged > log_end {
            break;
        }
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "{status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let log = std::fs::read_dir(nodes.data_dir(leader).join("log")).unwrap();
    let bytes: u64 = log.map(|entry| entry.unwrap().metadata().unwrap().len()).sum();
    assert!(bytes < 9_000_000, "{bytes} bytes of log are left");

    nodes.start(lagging).await;
    let leader_status = nodes.node(leader).status();
    wait_for_progress(nodes.node(lagging), |progress| progress.applied >= leader_status.applied).await;
    assert!(nodes.node(lagging).status().snapshot_frames > 0, "it was sent a snapshot");
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(lagging).status().digest, nodes.node(leader).status().digest);
    nodes.stop_all().await;
}
