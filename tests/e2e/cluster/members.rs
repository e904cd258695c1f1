//! Nodes join and leave a cluster under load. Each runs on its own host, is admitted with a join token, and is removed
//! permanently. Every acknowledged write must still be there at the end.

mod machines;
mod suite_faults;
mod writers;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use api::v1::{self as wire, peer_client::PeerClient};
use futures::{StreamExt as _, stream};
use harness::certificates::{Authorities, connector};
use harness::{eventually, retry_until_response};
use revolve_client::{Client, Error, v1};
use tonic::Code;
use tonic::transport::Endpoint;

use machines::{Hosts, expect_failure};
use writers::Writers;

const WITHIN: Duration = Duration::from_secs(120);
/// The number of concurrent reads in the final check.
const CONCURRENT_READS: usize = 64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_to_five_and_shrinks_to_three_under_load_and_loses_nothing() {
    let mut hosts = Hosts::start(3).await;
    let new_hosts = [hosts.prepare_host(), hosts.prepare_host()];
    let writers = Writers::start(&hosts.admin_of_each());
    writers.wait_for_writes(50).await;
    for host in new_hosts {
        let token = hosts.invite(&[]);
        hosts.join_at(host, &token, &[]).await;
    }
    hosts.wait_for_voters(&[1, 2, 3, 4, 5]).await;
    writers.wait_for_writes(50).await;

    // The leader is removed first. It transfers leadership, leaves the cluster, and exits with the reason in its log.
    let leader = hosts.leader().await;
    hosts.change_member("remove", leader, "it is the oldest").await;
    let log = hosts.wait_for_exit(leader).await;
    assert!(log.contains("was removed from the cluster: it is the oldest"), "{log}");
    writers.wait_for_writes(50).await;
    let mut remaining: Vec<u64> = (1..=5).filter(|node| *node != leader).collect();
    hosts.wait_for_voters(&remaining).await;
    let next = remaining.remove(0);
    hosts.change_member("remove", next, "three are enough").await;
    hosts.wait_for_exit(next).await;
    hosts.wait_for_voters(&remaining).await;
    writers.wait_for_writes(50).await;

    let written = writers.stop().await;
    assert_no_write_lost(&hosts, &remaining, &written).await;
    assert!(written.len() >= 200, "{}", written.len());
    wait_until_healthy(&hosts).await;
}

/// Reads every acknowledged write from each of `nodes`.
async fn assert_no_write_lost(hosts: &Hosts, nodes: &[u64], written: &[String]) {
    for node in nodes {
        let client = hosts.admin_of(*node);
        let reads = written.iter().map(|name| {
            let client = client.clone();
            async move { read(&client, name).await.map_err(|error| format!("{name}: {error}")) }
        });
        let lost = stream::iter(reads).buffer_unordered(CONCURRENT_READS).filter_map(async |read| read.err());
        let lost: Vec<String> = lost.collect().await;
        assert!(lost.is_empty(), "at node {node}: {lost:?}");
    }
}

/// Reads an identity, and retries while no node responds.
async fn read(client: &Client, name: &str) -> Result<(), Error> {
    let kind = v1::ResourceKind::Identity.into();
    let request = || v1::GetResourceRequest { kind, name: name.to_owned() };
    retry_until_response(name, WITHIN, async || client.get_resource(request()).await).await.map(drop)
}

/// Waits until `cluster status` reports no problems.
async fn wait_until_healthy(hosts: &Hosts) {
    eventually("a healthy cluster", WITHIN, async || {
        let status = hosts.cli(&["cluster", "status"]);
        if status.status.code() == Some(0) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_host_is_replaced_and_cannot_rejoin() {
    let mut hosts = Hosts::start(3).await;
    let leader = hosts.leader().await;
    let lost = (1..=3).find(|node| *node != leader).unwrap();
    hosts.kill(lost);
    eventually("the lost node to be reported", WITHIN, async || {
        let status = hosts.cli(&["cluster", "status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        if text.contains(&format!("node-{lost} does not answer")) { Ok(()) } else { Err(text) }
    })
    .await;
    // A second node cannot be removed as well: two would remain, and one of them is down.
    let other = (1..=3).find(|node| *node != leader && *node != lost).unwrap();
    let name = format!("node-{other}");
    eventually("the second removal to be refused with a reason", WITHIN, async || {
        let stderr =
            expect_failure(&hosts.cli(&["cluster", "remove", &name, "--reason", "too many", "--yes"]), 5);
        let is_explained =
            stderr.contains(&format!("without `{name}`")) && stderr.contains("[cluster_cannot]");
        if is_explained { Ok(()) } else { Err(stderr) }
    })
    .await;

    hosts.change_member("remove", lost, "its disk is gone").await;
    assert_eq!(hosts.join(&[]).await, 4, "node IDs must not be reused");
    let mut voters = vec![leader, other, 4];
    voters.sort_unstable();
    hosts.wait_for_voters(&voters).await;

    // A certificate copied from the old host can only be used to ask whether that node was removed.
    let keys = Authorities::of(Path::new(&hosts.path(1, "node")));
    let endpoint = Endpoint::from_shared(format!("http://{}", hosts.peer(leader))).unwrap();
    let as_lost = connector(&keys, leader, &keys.node(lost));
    let mut peer = PeerClient::new(endpoint.connect_with_connector_lazy(as_lost));
    let description = peer.describe(wire::PeerDescribeRequest { node: lost }).await.unwrap().into_inner();
    assert_eq!(description.removed.as_deref(), Some("its disk is gone"));
    let refusals = [
        peer.fetch_snapshot(wire::PeerFetchSnapshotRequest::default()).await.unwrap_err(),
        peer.fetch_ledger(wire::PeerFetchLedgerRequest::default()).await.unwrap_err(),
        peer.propose(wire::PeerProposeRequest::default()).await.unwrap_err(),
        peer.read_index(wire::PeerReadIndexRequest::default()).await.unwrap_err(),
        peer.steer(wire::PeerSteerRequest::default()).await.unwrap_err(),
        peer.rejoin(wire::PeerRejoinRequest { node: lost, ..Default::default() }).await.unwrap_err(),
        peer.vote(wire::PeerVoteRequest::default()).await.unwrap_err(),
    ];
    for refusal in refusals {
        assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    }
    let as_unknown = connector(&keys, leader, &keys.node(77));
    let mut peer = PeerClient::new(endpoint.connect_with_connector_lazy(as_unknown));
    let refusal = peer.fetch_snapshot(wire::PeerFetchSnapshotRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied, "{refusal}");
    let mut as_member =
        PeerClient::new(endpoint.connect_with_connector_lazy(connector(&keys, leader, &keys.node(4))));
    as_member.fetch_ledger(wire::PeerFetchLedgerRequest::default()).await.unwrap();
    eventually("the refusals in the audit log", WITHIN, async || {
        let audit = hosts.audit().await;
        let has = |code: &str| audit.iter().any(|it| it.action == "peer.connect" && it.refused == code);
        if has("node_removed") && has("node_unknown") { Ok(()) } else { Err(audit) }
    })
    .await;

    // The old host is recovered and started again.
    hosts.start_node(lost);
    let log = hosts.wait_for_exit(lost).await;
    assert!(log.contains("was removed from the cluster: its disk is gone"), "{log}");
    assert!(log.contains("revolve cluster join"), "{log}");
    // It cannot rejoin under its old ID with an empty data directory either.
    fs::remove_dir_all(hosts.data_dir(lost)).unwrap();
    hosts.start_node(lost);
    let log = hosts.wait_for_exit(lost).await;
    assert_eq!(log.matches("this node must stop").count(), 2, "{log}");
    hosts.wait_for_voters(&voters).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_is_single_use_expires_and_requires_the_root_key() {
    let mut hosts = Hosts::start(1).await;
    let token = hosts.invite(&["--name", "rack-7"]);
    // A host with the wrong root key is not admitted, and the token is not consumed.
    let wrong_key_host = hosts.prepare_host();
    fs::remove_file(hosts.root_key(wrong_key_host)).unwrap();
    let init = hosts.cli(&["server", "init", "--nodes", "1", "--dir", &hosts.path(wrong_key_host, "other")]);
    assert!(init.status.success(), "{init:?}");
    fs::rename(hosts.path(wrong_key_host, "other/root.key"), hosts.root_key(wrong_key_host)).unwrap();
    // It fails before sending a request, because the token names the CA that is derived from the correct root key.
    let stderr = expect_failure(&hosts.request_join(wrong_key_host, &token, &[]), 5);
    assert!(stderr.contains("the root key does not belong to the cluster"), "{stderr}");
    assert!(!stderr.contains(&token), "the error contains the token: {stderr}");

    fs::remove_file(hosts.root_key(wrong_key_host)).unwrap();
    fs::copy(hosts.path(1, "node/root.key"), hosts.root_key(wrong_key_host)).unwrap();
    assert_eq!(hosts.join_at(wrong_key_host, &token, &[]).await, 2);
    let late = hosts.prepare_host();
    let stderr = expect_failure(&hosts.request_join(late, &token, &[]), 4);
    assert!(stderr.contains("has let `node-2` in already") && stderr.contains("[join_token]"), "{stderr}");

    let short = hosts.invite(&["--expires", "1s"]);
    eventually("the invitation to expire", WITHIN, async || {
        let list = hosts.cli(&["cluster", "invitations"]);
        let text = String::from_utf8_lossy(&list.stdout).into_owned();
        if text.contains("expired") { Ok(()) } else { Err(text) }
    })
    .await;
    let stderr = expect_failure(&hosts.request_join(late, &short, &[]), 4);
    assert!(stderr.contains("has expired"), "{stderr}");

    hosts.invite(&["--name", "mistake"]);
    let revoke = ["cluster", "revoke-invitation", "mistake", "--reason", "wrong rack", "--yes"];
    assert!(hosts.cli(&revoke).status.success());
    let forged = token.replace("rack-7", "mistake");
    let stderr = expect_failure(&hosts.request_join(late, &forged, &[]), 4);
    assert!(stderr.contains("is not valid"), "{stderr}");
    let stderr = expect_failure(&hosts.request_join(late, "rvlt_admin.x", &[]), 64);
    assert!(stderr.contains("not a join token"), "{stderr}");

    // Requests that are refused before they reach the model are batched, so their audit records arrive later.
    let audit = eventually("the refusals in the audit log", WITHIN, async || {
        let audit = hosts.audit().await;
        let refused =
            |record: &&v1::AuditRecord| record.action == "node.admit" && record.refused == "join_token";
        if audit.iter().filter(refused).count() >= 3 { Ok(audit) } else { Err(audit) }
    })
    .await;
    let admitted = |record: &&v1::AuditRecord| record.action == "node.admit" && record.refused.is_empty();
    let admitted: Vec<_> = audit.iter().filter(admitted).map(|record| record.actor.as_str()).collect();
    assert_eq!(admitted, ["join-token/rack-7"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_promoted_and_a_node_without_an_id_joins_automatically() {
    let mut hosts = Hosts::start(1).await;
    assert_eq!(hosts.join(&["--learner"]).await, 2);
    eventually("a learner", WITHIN, async || {
        let status = hosts.cli(&["cluster", "status"]);
        let text = String::from_utf8_lossy(&status.stdout).into_owned();
        if text.contains("node-2 does not vote until") { Ok(()) } else { Err(text) }
    })
    .await;
    hosts.change_member("promote", 2, "it has proven itself").await;
    hosts.wait_for_voters(&[1, 2]).await;

    // A node without a token is admitted only if the node that it contacts is configured to allow that.
    let tokenless = hosts.prepare_host();
    hosts.configure_to_join(tokenless, 1);
    hosts.start_node(tokenless);
    eventually("the node to log why it is not admitted", WITHIN, async || {
        let log = hosts.log(tokenless);
        if log.contains("requires a join token") { Ok(()) } else { Err(log) }
    })
    .await;
    hosts.admit_by_root_key(1).await;
    hosts.wait_for_voters(&[1, 2, 3]).await;
    // All of this uses mutual TLS, and so does the health check.
    for host in [1, 2, tokenless] {
        hosts.wait_until_ready(host).await;
    }
    // The node keeps its ID across a restart.
    hosts.restart(tokenless).await;
    hosts.wait_for_voters(&[1, 2, 3]).await;
    let audit = hosts.audit().await;
    // A node that misses the response retries, and is given the same ID.
    let by_key = audit.iter().filter(|record| record.action == "node.admit" && record.actor == "root-key");
    let node_ids: BTreeSet<&str> = by_key.map(|record| record.object.as_str()).collect();
    assert_eq!(node_ids.len(), 1, "{audit:#?}");
}
