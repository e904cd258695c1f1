//! Nodes that join, vote and are removed.

use std::{fs, time::Instant};

use crate::nodes::{Nodes, WAIT_TIMEOUT, commit, has_identity, read, wait_for_progress};
use cluster::{Cluster, NodeOperationError};
use model::{
    command::{AdmitNode, ChangeCluster, ClusterChange, Command, RemoveNode},
    name::NodeId,
    outcome::CommandEffect,
};

async fn propose(node: &Cluster, command: impl Into<Command>) -> CommandEffect {
    let command = command.into();
    let started_at = Instant::now();
    loop {
        match node.propose("test".into(), command.clone()).await {
            Ok(outcome) => return outcome.unwrap(),
            Err(error) => assert!(started_at.elapsed() < WAIT_TIMEOUT, "{error}"),
        }
    }
}

/// Admits a new node and starts it.
async fn join(nodes: &mut Nodes, learner: bool) -> NodeId {
    let leader = nodes.wait_for_leader().await;
    let highest = *nodes.addresses.keys().next_back().unwrap();
    let node = NodeId(highest.0 + 1);
    nodes.add(node).await;
    let command = AdmitNode {
        invitation: None,
        storage: [u8::try_from(node.0).unwrap(); 16],
        peer_address: nodes.addresses[&node].clone(),
        learner,
        highest,
    };
    assert_eq!(propose(nodes.node(leader), command).await, CommandEffect::Admitted(node));
    nodes.start(node).await;
    node
}

async fn remove(via_node: &Cluster, node: NodeId) -> Result<(), NodeOperationError> {
    via_node.check_removal(node).await?;
    propose(via_node, RemoveNode { node, reason: "a test".into(), highest: node }).await;
    via_node.remove_node(node).await
}

async fn wait_for_voters(node: &Cluster, expected: &[u64]) {
    let expected: Vec<NodeId> = expected.iter().copied().map(NodeId).collect();
    let started_at = Instant::now();
    let mut watch = node.watch();
    while !node.status().voters.iter().eq(&expected) {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "{:?}", node.status());
        // The membership may change without a change of the progress.
        drop(tokio::time::timeout(std::time::Duration::from_millis(100), watch.changed()).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_to_three_and_outlives_its_first_node() {
    let mut nodes = Nodes::started(1).await;
    commit(nodes.any(), "alone").await;
    assert_eq!(join(&mut nodes, false).await, NodeId(2));
    wait_for_voters(nodes.node(NodeId(1)), &[1, 2]).await;
    assert_eq!(join(&mut nodes, false).await, NodeId(3));
    wait_for_voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    commit(nodes.node(NodeId(3)), "three").await;
    nodes.wait_until_settled().await;

    // A leader that is removed transfers its leadership first.
    nodes.node(NodeId(3)).transfer_leadership(NodeId(1)).await.unwrap();
    let first = nodes.node(NodeId(1)).clone();
    remove(nodes.node(NodeId(3)), NodeId(1)).await.unwrap();
    wait_for_voters(nodes.node(NodeId(3)), &[2, 3]).await;
    let reason = tokio::time::timeout(WAIT_TIMEOUT, first.wait_for_fatal_error())
        .await
        .expect("the removed node stops");
    assert!(reason.contains("was removed from the cluster: a test"), "{reason}");
    nodes.stop(NodeId(1)).await;
    nodes.wait_for_leader().await;
    commit(nodes.any(), "without-one").await;

    // It does not come back, neither with its old data nor wiped, and does not form a cluster of its own.
    for wiped in [false, true] {
        if wiped {
            fs::remove_dir_all(nodes.data_dir(NodeId(1))).unwrap();
        }
        nodes.start(NodeId(1)).await;
        let restarted = nodes.node(NodeId(1)).clone();
        let reason = tokio::time::timeout(WAIT_TIMEOUT, restarted.wait_for_fatal_error())
            .await
            .expect("the node stops");
        assert!(reason.contains("was removed"), "{reason}");
        nodes.stop(NodeId(1)).await;
    }
    assert_eq!(join(&mut nodes, false).await, NodeId(4));
    wait_for_voters(nodes.node(NodeId(2)), &[2, 3, 4]).await;
    let state = read(nodes.node(NodeId(4))).await;
    assert!(["alone", "three", "without-one"].into_iter().all(|name| has_identity(&state, name)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_first_node_finds_the_members_that_joined_later() {
    let mut nodes = Nodes::started(1).await;
    join(&mut nodes, false).await;
    join(&mut nodes, false).await;
    wait_for_voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    commit(nodes.any(), "before").await;
    nodes.wait_until_settled().await;
    nodes.stop(NodeId(1)).await;
    fs::remove_dir_all(nodes.data_dir(NodeId(1))).unwrap();
    // Its settings name no other node.
    nodes.start(NodeId(1)).await;
    assert!(has_identity(&read(nodes.node(NodeId(1))).await, "before"));
    wait_for_voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unwritable_members_file_prevents_a_new_cluster_but_not_a_restart() {
    let mut nodes = Nodes::prepare(1).await;
    let (first, data) = (NodeId(1), nodes.data_dir(NodeId(1)));
    let members_dir = data.with_file_name("node-1-members");
    // As for a service that may write only to its data directory: even root cannot write to a directory as a file.
    fs::create_dir(data.with_file_name("node-1.members")).unwrap();
    let assert_start_fails = async |nodes: &mut Nodes| {
        nodes.start(first).await;
        let reason = tokio::time::timeout(WAIT_TIMEOUT, nodes.node(first).wait_for_fatal_error())
            .await
            .expect("the node stops");
        assert!(reason.contains(&format!("create the directory `{}`", members_dir.display())), "{reason}");
        nodes.stop(first).await;
    };
    assert_start_fails(&mut nodes).await;

    fs::create_dir(&members_dir).unwrap();
    nodes.start(first).await;
    commit(nodes.node(first), "before").await;
    assert!(nodes.node(first).status().members_file_writable);
    nodes.stop(first).await;

    fs::remove_dir_all(&members_dir).unwrap();
    nodes.start(first).await;
    assert!(has_identity(&read(nodes.node(first)).await, "before"));
    let started_at = Instant::now();
    while nodes.node(first).status().members_file_writable {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "the members file is still reported as writable");
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
    nodes.stop(first).await;

    // A new disk does not count as a first start.
    fs::remove_dir_all(&data).unwrap();
    assert_start_fails(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_that_would_stop_the_cluster_are_refused() {
    let mut nodes = Nodes::started(3).await;
    commit(nodes.any(), "before").await;
    nodes.wait_until_settled().await;
    let leader = nodes.wait_for_leader().await;
    let others: Vec<NodeId> = nodes.running.keys().copied().filter(|node| *node != leader).collect();
    nodes.stop(others[0]).await;
    let via_node = nodes.node(leader).clone();
    let started_at = Instant::now();
    while via_node.status().peers.get(&others[0]).is_none_or(|peer| peer.reachable) {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "{:?}", via_node.status());
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
    let error = via_node.check_removal(others[1]).await.unwrap_err().to_string();
    assert!(error.contains("without"), "{error}");
    let error = via_node.promote(NodeId(9)).await.unwrap_err().to_string();
    assert!(error.contains("is not a member yet"), "{error}");
    // First the unreachable one can be removed, then the other one.
    remove(&via_node, others[0]).await.unwrap();
    remove(&via_node, others[1]).await.unwrap();
    wait_for_voters(&via_node, &[leader.0]).await;
    commit(&via_node, "alone").await;
    let error = via_node.check_removal(leader).await.unwrap_err().to_string();
    assert!(error.contains("the last voter"), "{error}");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_votes_when_it_is_promoted() {
    let mut nodes = Nodes::started(1).await;
    commit(nodes.any(), "before").await;
    let learner = join(&mut nodes, true).await;
    wait_for_progress(nodes.node(learner), |progress| progress.leader.is_some()).await;
    assert!(has_identity(&read(nodes.node(learner)).await, "before"), "a learner serves reads");
    let via_node = nodes.node(NodeId(1)).clone();
    wait_for_voters(&via_node, &[1]).await;
    // It stays a learner after a restart.
    nodes.stop(learner).await;
    nodes.start(learner).await;
    nodes.wait_until_settled().await;
    wait_for_voters(&via_node, &[1]).await;
    let promote = ChangeCluster { node: learner, change: ClusterChange::Promote, reason: "a test".into() };
    assert_eq!(propose(&via_node, promote).await, CommandEffect::Changed);
    via_node.promote(learner).await.unwrap();
    wait_for_voters(&via_node, &[1, 2]).await;
    nodes.stop_all().await;
}
