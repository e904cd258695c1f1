//! Three nodes over loopback: elect, propose and read anywhere, lose the leader, restart, catch up.

use crate::nodes::{Nodes, WAIT_TIMEOUT, commit, has_identity, put_identity, read, wait_for_progress};
use cluster::{Cluster, LogRetention, NodeOperationError};
use futures::future::join_all;
use model::name::NodeId;

#[tokio::test(flavor = "multi_thread")]
async fn any_node_accepts_proposals_and_linearizable_reads() {
    let mut nodes = Nodes::started(3).await;
    for (id, node) in &nodes.running {
        let name = format!("from-{}", id.0);
        commit(node, &name).await;
        for reader in nodes.running.values() {
            assert!(has_identity(&read(reader).await, &name), "{name} is acknowledged and must be read");
        }
    }
    nodes.wait_until_settled().await;
    let digests: Vec<_> = nodes.running.values().map(|node| node.status().digest).collect();
    assert!(digests.iter().all(|digest| *digest == digests[0]));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_share_entries() {
    let mut nodes = Nodes::started(3).await;
    let leader = nodes.wait_for_leader().await;
    let before = nodes.node(leader).status().last_log.unwrap();
    let names: Vec<_> = (0..600).map(|number| format!("many-{number}")).collect();
    let proposals = names.iter().zip(nodes.running.values().cycle()).map(|(name, node)| commit(node, name));
    join_all(proposals).await;
    let entries = nodes.node(leader).status().last_log.unwrap() - before;
    assert!(entries < 300, "600 proposals took {entries} entries");
    let state = read(nodes.any()).await;
    assert!(names.iter().all(|name| has_identity(&state, name)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_is_replaced_and_comes_back_from_disk() {
    let mut nodes = Nodes::started(3).await;
    commit(nodes.any(), "before").await;
    let old = nodes.wait_for_leader().await;
    nodes.stop(old).await;
    let new = nodes.wait_for_leader().await;
    assert_ne!(old, new);
    commit(nodes.any(), "without").await;
    nodes.start(old).await;
    let returned = read(nodes.node(old)).await;
    assert!(has_identity(&returned, "before") && has_identity(&returned, "without"));
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(old).status().digest, nodes.node(new).status().digest);
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_whole_cluster_restarts_from_disk() {
    let mut nodes = Nodes::started(3).await;
    let names: Vec<_> = (0..20).map(|number| format!("kept-{number}")).collect();
    join_all(names.iter().map(|name| commit(nodes.any(), name))).await;
    nodes.stop_all().await;
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    let state = read(nodes.any()).await;
    assert!(names.iter().all(|name| has_identity(&state, name)));
    nodes.stop_all().await;
}

/// The election timeout is longer than the test may take.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_restart_elects_a_leader_without_an_election_timeout() {
    let mut nodes = Nodes::prepare(3).await;
    (nodes.timing.election_min, nodes.timing.election_max) = (WAIT_TIMEOUT * 2, WAIT_TIMEOUT * 3);
    for _ in 0..3 {
        for node in (1..=3).map(NodeId) {
            nodes.start(node).await;
        }
        commit(nodes.any(), "anything").await;
        nodes.stop_all().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_behind_the_kept_log_is_given_a_snapshot() {
    let mut nodes = Nodes::prepare(3).await;
    nodes.retention = LogRetention { snapshot_every: 20, kept_entries: 5, ..LogRetention::default() };
    for node in (1..=3).map(NodeId) {
        nodes.start(node).await;
    }
    let leader = nodes.wait_for_leader().await;
    let lagging = *nodes.running.keys().find(|node| **node != leader).unwrap();
    nodes.stop(lagging).await;
    let names: Vec<_> = (0..60).map(|number| format!("late-{number}")).collect();
    for name in &names {
        commit(nodes.node(leader), name).await;
    }
    wait_until_purged(nodes.node(leader), 20).await;
    nodes.start(lagging).await;
    let caught_up = read(nodes.node(lagging)).await;
    assert!(names.iter().all(|name| has_identity(&caught_up, name)));
    wait_for_snapshot(nodes.node(lagging)).await;
    nodes.wait_until_settled().await;
    assert_eq!(nodes.node(lagging).status().digest, nodes.node(leader).status().digest);
    // The snapshot survives a restart.
    nodes.stop(lagging).await;
    nodes.start(lagging).await;
    let restarted = nodes.node(lagging).local_state();
    assert!(names[..20].iter().all(|name| has_identity(&restarted, name)));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_on_request() {
    let mut nodes = Nodes::started(3).await;
    let old = nodes.wait_for_leader().await;
    let new = *nodes.running.keys().find(|node| **node != old).unwrap();
    commit(nodes.any(), "before").await;
    nodes.wait_until_settled().await;
    // Any node accepts the request.
    let third = *nodes.running.keys().find(|node| ![old, new].contains(node)).unwrap();
    nodes.node(third).transfer_leadership(new).await.unwrap();
    wait_for_progress(nodes.node(old), |progress| progress.leader == Some(new)).await;
    commit(nodes.node(old), "after").await;
    let to_non_member = nodes.node(third).transfer_leadership(NodeId(9)).await;
    assert_eq!(to_non_member, Err(NodeOperationError::Refused("`node-9` is not a voter".into())));
    nodes.node(new).step_down().await;
    assert!(!nodes.node(new).status().is_leader);
    assert_ne!(nodes.wait_for_leader().await, new, "the leader steps down before it stops");
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_goes_to_a_restarted_node_once_it_has_caught_up() {
    let mut nodes = Nodes::started(3).await;
    let old = nodes.wait_for_leader().await;
    let new = *nodes.running.keys().find(|node| **node != old).unwrap();
    nodes.stop(new).await;
    commit(nodes.node(old), "missed").await;
    let refusal = nodes.node(old).transfer_leadership(new).await.unwrap_err().to_string();
    assert!(refusal.contains("still catching up"), "{refusal}");

    nodes.start(new).await;
    nodes.node(new).transfer_leadership(new).await.unwrap();

    assert!(has_identity(&read(nodes.node(new)).await, "missed"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_alone_is_a_quorum_of_one() {
    let mut nodes = Nodes::started(1).await;
    commit(nodes.any(), "alone").await;
    let status = nodes.any().status();
    assert!(status.is_leader && status.voters.len() == 1, "{status:?}");
    nodes.stop_all().await;
    nodes.start(NodeId(1)).await;
    assert!(has_identity(&read(nodes.any()).await, "alone"));
    nodes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
pub async fn a_minority_neither_commits_nor_reads() {
    let mut nodes = Nodes::started(3).await;
    commit(nodes.any(), "before").await;
    let leader = nodes.wait_for_leader().await;
    let others: Vec<_> = nodes.running.keys().copied().filter(|node| *node != leader).collect();
    for node in others {
        nodes.stop(node).await;
    }
    let alone = nodes.node(leader);
    let (proposed, read) = tokio::join!(alone.propose("test".into(), put_identity("never")), alone.read());
    assert!(proposed.is_err() && read.is_err(), "{proposed:?}");
    assert!(has_identity(&alone.local_state(), "before"));
    nodes.stop_all().await;
}

/// Waits until Raft reports a snapshot, which it does after the state has its content.
async fn wait_for_snapshot(node: &Cluster) {
    let started_at = std::time::Instant::now();
    while node.status().snapshot.is_none() {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "no snapshot: {:?}", node.status());
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
}

/// Waits until a node has purged its log beyond `index`. Raft purges after a peer's next response or timeout.
async fn wait_until_purged(node: &Cluster, index: u64) {
    let started_at = std::time::Instant::now();
    while node.status().purged <= Some(index) {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "never purged: {:?}", node.status());
        tokio::time::sleep(crate::nodes::POLL_INTERVAL).await;
    }
}
