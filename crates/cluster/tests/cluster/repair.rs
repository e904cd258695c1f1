//! Nodes whose disk was wiped, rolled back, cut short or damaged: none votes with it, and each rejoins by itself.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use crate::nodes::{Nodes, WAIT_TIMEOUT, commit, has_identity, read, wait_for_progress};
use cluster::{AdmissionStatus, Cluster, ExclusionReason, NodeOperationError, RejoinPolicy};
use model::name::NodeId;

/// Polls a condition for which there is nothing to wait on.
async fn eventually(description: &str, node: &Cluster, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(
            started_at.elapsed() < WAIT_TIMEOUT,
            "timed out waiting until {description}: {:?}",
            node.status()
        );
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
}

async fn wait_until_voter(nodes: &Nodes, node: NodeId) {
    let (handle, leader) = (nodes.node(node).clone(), nodes.wait_for_leader().await);
    let leader = nodes.node(leader).clone();
    eventually("voting", &handle, || {
        handle.status().admission == AdmissionStatus::Admitted
            && leader.status().voters.contains(&node)
            && handle.status().voters.contains(&node)
    })
    .await;
}

/// Three nodes that have all applied the same commands.
async fn settled_nodes() -> Nodes {
    let nodes = Nodes::started(3).await;
    for number in 0..20 {
        commit(nodes.any(), &format!("kept-{number}")).await;
    }
    nodes.wait_until_settled().await;
    nodes
}

/// Waits until the leader knows that the node has the whole log. What it does not know counts as never acknowledged.
async fn wait_until_acknowledged(nodes: &Nodes, node: NodeId) {
    let index = nodes.wait_until_settled().await;
    let leader = nodes.node(nodes.wait_for_leader().await).clone();
    eventually("acknowledged", &leader, || leader.status().peers[&node].matched >= index).await;
}

async fn assert_caught_up(nodes: &Nodes, node: NodeId) {
    let state = read(nodes.node(node)).await;
    assert!((0..20).all(|number| has_identity(&state, &format!("kept-{number}"))));
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(node).status().digest, nodes.any().status().digest);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_comes_back_as_a_learner_and_votes_when_it_has_caught_up() {
    let mut nodes = settled_nodes().await;
    let wiped = nodes.wait_for_leader().await;
    let storage = nodes.node(wiped).status().storage;
    nodes.stop(wiped).await;
    fs::remove_dir_all(nodes.data_dir(wiped)).unwrap();
    nodes.wait_for_leader().await;
    nodes.start(wiped).await;
    wait_until_voter(&nodes, wiped).await;
    assert_ne!(nodes.node(wiped).status().storage, storage);
    assert_caught_up(&nodes, wiped).await;
    // Its vote counts again: without one of the others there is still a quorum.
    let other = *nodes.running.keys().find(|node| **node != wiped).unwrap();
    nodes.stop(other).await;
    commit(nodes.node(wiped), "with-its-vote").await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_does_not_form_a_majority_with_a_lagging_node() {
    // If a wiped node voted, this would lose data: an entry is on two nodes, one of them is wiped, and together with
    // the third, which never had the entry, it would be a majority.
    let mut nodes = settled_nodes().await;
    let leader = nodes.wait_for_leader().await;
    let others: Vec<_> = nodes.running.keys().copied().filter(|node| *node != leader).collect();
    let (behind, wiped) = (others[0], others[1]);
    nodes.stop(behind).await;
    commit(nodes.node(leader), "acknowledged").await;
    nodes.stop(wiped).await;
    nodes.stop(leader).await;
    fs::remove_dir_all(nodes.data_dir(wiped)).unwrap();
    nodes.start(behind).await;
    nodes.start(wiped).await;
    let (node, alone) = (nodes.node(wiped).clone(), nodes.node(behind).clone());
    eventually("excluded", &node, || {
        node.status().admission == AdmissionStatus::Excluded(ExclusionReason::OtherStorage)
    })
    .await;
    assert!(alone.read().await.is_err(), "{:?}", alone.status());
    nodes.start(leader).await;
    wait_until_voter(&nodes, wiped).await;
    assert!(has_identity(&read(nodes.node(behind)).await, "acknowledged"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_old_copy_of_its_disk_does_not_vote_with_it() {
    let mut nodes = settled_nodes().await;
    let node = *nodes.running.keys().next_back().unwrap();
    nodes.stop(node).await;
    let copy = nodes.dir.path().join("old");
    copy_dir(&nodes.data_dir(node), &copy);
    nodes.start(node).await;
    let storage = nodes.node(node).status().storage;
    for number in 0..5 {
        commit(nodes.any(), &format!("later-{number}")).await;
    }
    wait_until_acknowledged(&nodes, node).await;
    // The second time, the cluster has already replaced the storage of the copy.
    for _ in 0..2 {
        nodes.stop(node).await;
        fs::remove_dir_all(nodes.data_dir(node)).unwrap();
        copy_dir(&copy, &nodes.data_dir(node));
        nodes.start(node).await;
        let handle = nodes.node(node).clone();
        eventually("given another storage", &handle, || handle.status().storage != storage).await;
        wait_until_voter(&nodes, node).await;
        assert!(has_identity(&read(nodes.node(node)).await, "later-4"));
        assert_caught_up(&nodes, node).await;
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_was_cut_short_does_not_vote_with_it() {
    let mut nodes = settled_nodes().await;
    let node = *nodes.running.keys().next_back().unwrap();
    let storage = nodes.node(node).status().storage;
    wait_until_acknowledged(&nodes, node).await;
    nodes.stop(node).await;
    // The state would replace what the log has lost.
    fs::remove_dir_all(nodes.data_dir(node).join("state")).unwrap();
    let chunk = last_chunk(&nodes.data_dir(node));
    let whole = fs::read(&chunk).unwrap();
    fs::write(&chunk, &whole[..whole.len() - 200]).unwrap();
    nodes.start(node).await;
    let handle = nodes.node(node).clone();
    eventually("given another storage", &handle, || handle.status().storage != storage).await;
    wait_until_voter(&nodes, node).await;
    assert_caught_up(&nodes, node).await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_is_damaged_repairs_itself() {
    let mut nodes = settled_nodes().await;
    let node = *nodes.running.keys().next_back().unwrap();
    for tenths in [0, 3, 8] {
        nodes.stop(node).await;
        let chunk = last_chunk(&nodes.data_dir(node));
        let mut bytes = fs::read(&chunk).unwrap();
        let offset = bytes.len() * tenths / 10 + 3;
        bytes[offset] ^= 0x10;
        fs::write(&chunk, bytes).unwrap();
        nodes.start(node).await;
        wait_until_voter(&nodes, node).await;
        assert_caught_up(&nodes, node).await;
        assert!(nodes.data_dir(node).join("damaged").exists(), "the damaged files are kept");
    }
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_manual_rejoin_a_node_waits_for_permission() {
    let mut nodes = settled_nodes().await;
    let node = *nodes.running.keys().next_back().unwrap();
    nodes.stop(node).await;
    fs::remove_dir_all(nodes.data_dir(node)).unwrap();
    nodes.rejoin = RejoinPolicy::Manual;
    nodes.start(node).await;
    let handle = nodes.node(node).clone();
    eventually("excluded", &handle, || {
        handle.status().admission == AdmissionStatus::Excluded(ExclusionReason::OtherStorage)
    })
    .await;
    commit(nodes.any(), "meanwhile").await;
    assert!(nodes.any().status().voters.contains(&node), "the membership was not touched");
    assert!(!has_identity(&handle.local_state(), "kept-0"));
    // Any node accepts the request.
    nodes.any().permit_rejoin(node).await.unwrap();
    wait_until_voter(&nodes, node).await;
    assert_caught_up(&nodes, node).await;
    let second_permit = nodes.any().permit_rejoin(node).await;
    assert_eq!(second_permit, Err(NodeOperationError::Refused(format!("`{node}` is already admitted"))));

    // With a damaged log it does not start, and nothing is changed.
    nodes.stop(node).await;
    let chunk = last_chunk(&nodes.data_dir(node));
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[3] ^= 0x10;
    fs::write(&chunk, &bytes).unwrap();
    nodes.try_start(node, &crate::nodes::ROOT_KEY).await.unwrap_err();
    assert_eq!(fs::read(&chunk).unwrap(), bytes);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_that_lost_nothing_keeps_its_storage() {
    let mut nodes = settled_nodes().await;
    for node in (1..=3).map(NodeId) {
        let storage = nodes.node(node).status().storage;
        nodes.stop(node).await;
        nodes.wait_for_leader().await;
        nodes.start(node).await;
        wait_until_voter(&nodes, node).await;
        assert_eq!(nodes.node(node).status().storage, storage);
    }
    wait_for_progress(nodes.any(), |progress| progress.leader.is_some()).await;
    nodes.stop_all().await;
}

fn last_chunk(data: &Path) -> PathBuf {
    let mut chunks: Vec<_> =
        fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path()).collect();
    chunks.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    chunks.sort();
    chunks.pop().unwrap()
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Damages the end of a log: after the durable part if `torn`, otherwise inside it.
fn damage_log_end(data: &Path, torn: bool) {
    let chunk = last_chunk(data);
    let mut bytes = fs::read(&chunk).unwrap();
    if torn {
        // What a power failure leaves of unsynced writes: a hole, and a part of the last one behind it.
        bytes.extend([0; 512]);
        bytes.extend([0x5a; 512]);
    } else {
        // In the last entry. The records behind it are not needed.
        let offset = bytes.windows(5).rposition(|text| text == b"after").unwrap();
        bytes[offset] ^= 0x10;
    }
    fs::write(&chunk, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_truncates_a_torn_write_but_not_durable_entries() {
    let mut nodes = Nodes::started(1).await;
    let node = NodeId(1);
    commit(nodes.any(), "kept").await;
    nodes.stop_all().await;
    damage_log_end(&nodes.data_dir(node), true);
    nodes.start(node).await;
    assert!(has_identity(&read(nodes.any()).await, "kept"));
    commit(nodes.any(), "after").await;
    nodes.stop_all().await;
    damage_log_end(&nodes.data_dir(node), false);
    let before = fs::read(last_chunk(&nodes.data_dir(node))).unwrap();
    nodes.try_start(node, &crate::nodes::ROOT_KEY).await.unwrap_err();
    assert_eq!(fs::read(last_chunk(&nodes.data_dir(node))).unwrap(), before, "the log is unchanged");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_logs_were_all_torn_loses_nothing() {
    let mut nodes = settled_nodes().await;
    nodes.stop_all().await;
    for node in (1..=3).map(NodeId) {
        damage_log_end(&nodes.data_dir(node), true);
    }
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    nodes.wait_for_leader().await;
    for node in (1..=3).map(NodeId) {
        wait_until_voter(&nodes, node).await;
        assert_caught_up(&nodes, node).await;
    }
    nodes.stop_all().await;
}
