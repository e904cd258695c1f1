//! Nodes that join, vote and are removed.

use std::{fs, time::Instant};

use crate::nodes::{Nodes, PATIENCE, commit, has, read, until};
use cluster::{Cluster, NodeOperationError};
use model::{
    command::{AdmitNode, ChangeCluster, ClusterChange, Command, RemoveNode},
    name::NodeId,
    outcome::CommandEffect,
};

async fn propose(node: &Cluster, command: impl Into<Command>) -> CommandEffect {
    let command = command.into();
    let begun = Instant::now();
    loop {
        match node.propose("test".into(), command.clone()).await {
            Ok(outcome) => return outcome.unwrap(),
            Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
        }
    }
}

/// Admits a new node and starts it.
async fn join(nodes: &mut Nodes, learner: bool) -> NodeId {
    let leader = nodes.leader().await;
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

async fn remove(by: &Cluster, node: NodeId) -> Result<(), NodeOperationError> {
    by.check_removal(node).await?;
    propose(by, RemoveNode { node, reason: "a test".into(), highest: node }).await;
    by.remove_node(node).await
}

async fn voters(node: &Cluster, wanted: &[u64]) {
    let wanted: Vec<NodeId> = wanted.iter().copied().map(NodeId).collect();
    let begun = Instant::now();
    let mut watch = node.watch();
    while !node.status().voters.iter().eq(&wanted) {
        assert!(begun.elapsed() < PATIENCE, "{:?}", node.status());
        // The membership may change without a change of the progress.
        drop(tokio::time::timeout(std::time::Duration::from_millis(100), watch.changed()).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_to_three_and_outlives_its_first_node() {
    let mut nodes = Nodes::started(1).await;
    commit(nodes.any(), "alone").await;
    assert_eq!(join(&mut nodes, false).await, NodeId(2));
    voters(nodes.node(NodeId(1)), &[1, 2]).await;
    assert_eq!(join(&mut nodes, false).await, NodeId(3));
    voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    commit(nodes.node(NodeId(3)), "three").await;
    nodes.settled().await;

    // A leader that is removed transfers its leadership first.
    nodes.node(NodeId(3)).transfer_leadership(NodeId(1)).await.unwrap();
    let first = nodes.node(NodeId(1)).clone();
    remove(nodes.node(NodeId(3)), NodeId(1)).await.unwrap();
    voters(nodes.node(NodeId(3)), &[2, 3]).await;
    let reason =
        tokio::time::timeout(PATIENCE, first.wait_for_fatal_error()).await.expect("the removed node ends");
    assert!(reason.contains("was removed from the cluster: a test"), "{reason}");
    nodes.stop(NodeId(1)).await;
    nodes.leader().await;
    commit(nodes.any(), "without-one").await;

    // It does not come back, neither with its old data nor wiped, and does not form a cluster of its own.
    for wiped in [false, true] {
        if wiped {
            fs::remove_dir_all(nodes.data(NodeId(1))).unwrap();
        }
        nodes.start(NodeId(1)).await;
        let again = nodes.node(NodeId(1)).clone();
        let reason = tokio::time::timeout(PATIENCE, again.wait_for_fatal_error()).await.expect("it ends");
        assert!(reason.contains("was removed"), "{reason}");
        nodes.stop(NodeId(1)).await;
    }
    assert_eq!(join(&mut nodes, false).await, NodeId(4));
    voters(nodes.node(NodeId(2)), &[2, 3, 4]).await;
    let state = read(nodes.node(NodeId(4))).await;
    assert!(["alone", "three", "without-one"].into_iter().all(|name| has(&state, name)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_that_was_wiped_finds_those_that_came_after_it() {
    let mut nodes = Nodes::started(1).await;
    join(&mut nodes, false).await;
    join(&mut nodes, false).await;
    voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    commit(nodes.any(), "before").await;
    nodes.settled().await;
    nodes.stop(NodeId(1)).await;
    fs::remove_dir_all(nodes.data(NodeId(1))).unwrap();
    // Its settings name no other node.
    nodes.start(NodeId(1)).await;
    assert!(has(&read(nodes.node(NodeId(1))).await, "before"));
    voters(nodes.node(NodeId(1)), &[1, 2, 3]).await;
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_that_cannot_keep_its_members_forms_no_cluster_and_goes_on_with_one_that_it_has() {
    let mut nodes = Nodes::prepare(1).await;
    let (first, data) = (NodeId(1), nodes.data(NodeId(1)));
    let own = data.with_file_name("node-1-members");
    // As for a service that may write only to its data folder: even root cannot write to a folder as to a file.
    fs::create_dir(data.with_file_name("node-1.members")).unwrap();
    let refused = async |nodes: &mut Nodes| {
        nodes.start(first).await;
        let reason =
            tokio::time::timeout(PATIENCE, nodes.node(first).wait_for_fatal_error()).await.expect("it ends");
        assert!(reason.contains(&format!("create the directory `{}`", own.display())), "{reason}");
        nodes.stop(first).await;
    };
    refused(&mut nodes).await;

    fs::create_dir(&own).unwrap();
    nodes.start(first).await;
    commit(nodes.node(first), "before").await;
    assert!(nodes.node(first).status().members_file_writable);
    nodes.stop(first).await;

    fs::remove_dir_all(&own).unwrap();
    nodes.start(first).await;
    assert!(has(&read(nodes.node(first)).await, "before"));
    let begun = Instant::now();
    while nodes.node(first).status().members_file_writable {
        assert!(begun.elapsed() < PATIENCE, "it says that they are not kept");
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
    nodes.stop(first).await;

    // A new disk does not count as a first start.
    fs::remove_dir_all(&data).unwrap();
    refused(&mut nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_would_stop_the_cluster_is_refused() {
    let mut nodes = Nodes::started(3).await;
    commit(nodes.any(), "before").await;
    nodes.settled().await;
    let leader = nodes.leader().await;
    let others: Vec<NodeId> = nodes.running.keys().copied().filter(|node| *node != leader).collect();
    nodes.stop(others[0]).await;
    let by = nodes.node(leader).clone();
    let begun = Instant::now();
    while by.status().peers.get(&others[0]).is_none_or(|peer| peer.reachable) {
        assert!(begun.elapsed() < PATIENCE, "{:?}", by.status());
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
    let refused = by.check_removal(others[1]).await.unwrap_err().to_string();
    assert!(refused.contains("without"), "{refused}");
    let refused = by.promote(NodeId(9)).await.unwrap_err().to_string();
    assert!(refused.contains("is not a member yet"), "{refused}");
    // First the unreachable one can be removed, then the other one.
    remove(&by, others[0]).await.unwrap();
    remove(&by, others[1]).await.unwrap();
    voters(&by, &[leader.0]).await;
    commit(&by, "alone").await;
    let refused = by.check_removal(leader).await.unwrap_err().to_string();
    assert!(refused.contains("the last voter"), "{refused}");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_votes_when_it_is_promoted() {
    let mut nodes = Nodes::started(1).await;
    commit(nodes.any(), "before").await;
    let learner = join(&mut nodes, true).await;
    until(nodes.node(learner), |progress| progress.leader.is_some()).await;
    assert!(has(&read(nodes.node(learner)).await, "before"), "it reads");
    let by = nodes.node(NodeId(1)).clone();
    voters(&by, &[1]).await;
    // It stays a learner after a restart.
    nodes.stop(learner).await;
    nodes.start(learner).await;
    nodes.settled().await;
    voters(&by, &[1]).await;
    let promote = ChangeCluster { node: learner, change: ClusterChange::Promote, reason: "a test".into() };
    assert_eq!(propose(&by, promote).await, CommandEffect::Changed);
    by.promote(learner).await.unwrap();
    voters(&by, &[1, 2]).await;
    nodes.stop_all().await;
}
