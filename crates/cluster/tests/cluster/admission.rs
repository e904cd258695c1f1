//! Which nodes are accepted on the peer port, which may form a cluster, and how a damaged node recovers.

use std::fs;

use crate::nodes::{Nodes, ROOT_KEY, WAIT_TIMEOUT, commit, has_identity, put_identity, read};
use cluster::{LogRetention, ProposeError, StartError};
use model::name::NodeId;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_root_key_is_refused() {
    let mut nodes = Nodes::prepare(3).await;
    nodes.start(NodeId(1)).await;
    nodes.start(NodeId(2)).await;
    nodes.try_start(NodeId(3), &[7; 32]).await.unwrap();
    // No cluster is formed with it, because its responses are not accepted.
    let wrong_key_node = nodes.node(NodeId(3)).clone();
    let proposed = wrong_key_node.propose("test".into(), put_identity("never")).await;
    assert_eq!(proposed, Err(ProposeError::NoLeader));
    assert!(nodes.running.values().all(|node| node.status().leader.is_none()));
    // With the right key it is formed.
    nodes.stop(NodeId(3)).await;
    nodes.start(NodeId(3)).await;
    nodes.wait_for_leader().await;
    // A member that comes back with another key is cut off.
    nodes.stop(NodeId(3)).await;
    nodes.try_start(NodeId(3), &[7; 32]).await.unwrap();
    commit(nodes.node(NodeId(1)), "without-three").await;
    assert!(nodes.node(NodeId(3)).read().await.is_err());
    assert!(!has_identity(&nodes.node(NodeId(3)).local_state(), "without-three"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plaintext_is_refused() {
    let mut nodes = Nodes::started(1).await;
    let mut connection = TcpStream::connect(&nodes.addresses[&NodeId(1)]).await.unwrap();
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut response = Vec::new();
    // It is closed, at most with a TLS alert (record type 21), never with an HTTP/2 frame.
    let read = tokio::time::timeout(WAIT_TIMEOUT, connection.read_to_end(&mut response)).await;
    read.expect("the connection is closed").ok();
    assert!(response.is_empty() || response[0] == 21, "{response:?}");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_connection_does_not_keep_a_node_from_stopping() {
    let mut nodes = Nodes::started(1).await;
    let _silent = TcpStream::connect(&nodes.addresses[&NodeId(1)]).await.unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, nodes.stop_all()).await.expect("the node stops");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_node_does_not_form_a_second_cluster() {
    let mut nodes = Nodes::started(3).await;
    commit(nodes.any(), "before").await;
    nodes.wait_until_settled().await;
    let storage = nodes.node(NodeId(1)).status().storage;
    nodes.stop_all().await;
    fs::remove_dir_all(nodes.data_dir(NodeId(1))).unwrap();
    // While the others are down it cannot know whether there is a cluster, and waits.
    nodes.start(NodeId(1)).await;
    assert_eq!(
        nodes.node(NodeId(1)).propose("test".into(), put_identity("never")).await,
        Err(ProposeError::NoLeader)
    );
    nodes.start(NodeId(2)).await;
    nodes.start(NodeId(3)).await;
    let caught_up = read(nodes.node(NodeId(1))).await;
    assert!(has_identity(&caught_up, "before"));
    assert_ne!(nodes.node(NodeId(1)).status().storage, storage);
    nodes.stop_all().await;
}

/// Three nodes that have purged their logs.
async fn nodes_with_purged_logs() -> Nodes {
    let mut nodes = Nodes::prepare(3).await;
    nodes.retention = LogRetention { snapshot_every: 20, kept_entries: 5, ..LogRetention::default() };
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    nodes.wait_for_leader().await;
    for number in 0..50 {
        commit(nodes.any(), &format!("name-{number}")).await;
    }
    nodes.wait_until_settled().await;
    for node in nodes.running.values() {
        let wait = async {
            let mut watch = node.watch();
            while node.status().purged < Some(20) {
                commit(node, &format!("more-{}", node.status().applied.unwrap_or(0))).await;
                watch.changed().await.unwrap();
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("every node purges");
    }
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_its_state_builds_it_from_snapshot_and_log() {
    let mut nodes = nodes_with_purged_logs().await;
    nodes.stop(NodeId(2)).await;
    fs::remove_dir_all(nodes.data_dir(NodeId(2)).join("state")).unwrap();
    nodes.start(NodeId(2)).await;
    assert!(has_identity(&nodes.node(NodeId(2)).local_state(), "name-0"));
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(NodeId(1)).status().digest, nodes.node(NodeId(2)).status().digest);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_state_and_snapshot_fetches_a_snapshot_from_a_peer() {
    let mut nodes = nodes_with_purged_logs().await;
    nodes.stop(NodeId(2)).await;
    fs::remove_dir_all(nodes.data_dir(NodeId(2)).join("state")).unwrap();
    fs::remove_dir_all(nodes.data_dir(NodeId(2)).join("snapshots")).unwrap();
    nodes.start(NodeId(2)).await;
    assert!(has_identity(&nodes.node(NodeId(2)).local_state(), "name-0"));
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(NodeId(1)).status().digest, nodes.node(NodeId(2)).status().digest);

    // With no peer running, the node fails to start.
    nodes.stop_all().await;
    fs::remove_dir_all(nodes.data_dir(NodeId(2)).join("state")).unwrap();
    fs::remove_dir_all(nodes.data_dir(NodeId(2)).join("snapshots")).unwrap();
    let started = nodes.try_start(NodeId(2), &ROOT_KEY).await;
    assert!(matches!(started, Err(StartError::Damaged { .. })), "{started:?}");
}
