//! Operating a running cluster: liveness, readiness, metrics and leadership transfer.

use std::time::Duration;

use harness::http::get;
use harness::{Cluster, eventually};
use revolve_client::v1;
use secrecy::ExposeSecret;

const WITHIN: Duration = Duration::from_secs(120);

#[tokio::test]
async fn a_node_reports_liveness_readiness_and_metrics() {
    let mut cluster = Cluster::start_three_nodes().await;
    let token = cluster.admin_token();
    for id in cluster.ids() {
        assert_eq!(get(&cluster, id, "/livez", None).await, (200, "ok\n".into()));
        eventually("ready", WITHIN, async || {
            let response = get(&cluster, id, "/readyz", None).await;
            if response.0 == 200 { Ok(()) } else { Err(response) }
        })
        .await;
    }
    assert_eq!(get(&cluster, 1, "/metrics", None).await.0, 401, "metrics require a token");
    assert_eq!(get(&cluster, 1, "/metrics", Some("rvlt_nobody.AAAA")).await.0, 401);
    let expected = [
        "revolve_raft_has_leader 1.0",
        "revolve_raft_voters 3.0",
        "revolve_raft_voters_changing 0.0",
        "revolve_storage_full 0.0",
    ];
    eventually("the metrics of a healthy node", WITHIN, async || {
        let (code, metrics) = get(&cluster, 1, "/metrics", Some(token.expose_secret())).await;
        let has = |line: &&str| metrics.lines().any(|found| found == *line);
        if code == 200 && expected.iter().all(has) { Ok(()) } else { Err(metrics) }
    })
    .await;

    // The surviving node followed the dead leader, and must stop reporting it as the leader.
    let leader = cluster.leader().await;
    let survivor = cluster.ids().into_iter().find(|id| *id != leader).unwrap();
    for id in cluster.ids().into_iter().filter(|id| *id != survivor) {
        cluster.kill_node(id);
    }
    eventually("the node to be unready without a leader", WITHIN, async || {
        let response = get(&cluster, survivor, "/readyz", None).await;
        if response == (503, "no leader is known\n".into()) { Ok(()) } else { Err(response) }
    })
    .await;
    assert_eq!(get(&cluster, survivor, "/livez", None).await.0, 200, "a restart would not help this node");
}

#[tokio::test]
async fn leadership_is_transferred_on_request_and_before_shutdown() {
    let mut cluster = Cluster::start_three_nodes().await;
    let old = cluster.leader().await;
    let new = cluster.ids().into_iter().find(|id| *id != old).unwrap();
    let name = format!("node-{new}");
    let transfer = ["cluster", "transfer-leader", &name, "--reason", "maintenance of the rack"];
    let unconfirmed = cluster.cli(transfer);
    assert_eq!(unconfirmed.status.code(), Some(64), "without a terminal, --yes is required");
    // On a busy host the transfer may outlast the command, or the new leader may lose leadership again. Repeating the command is
    // harmless.
    eventually("leadership to be transferred", WITHIN, async || {
        let output = cluster.cli([&transfer[..], &["--yes"]].concat());
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        let leader = cluster.leader().await;
        if leader == new { Ok(()) } else { Err(format!("node {leader} leads")) }
    })
    .await;

    let unknown_node = cluster.cli(["cluster", "transfer-leader", "node-9", "--reason", "no", "--yes"]);
    assert_eq!(unknown_node.status.code(), Some(5), "{}", String::from_utf8_lossy(&unknown_node.stderr));
    let present = cluster.cli(["cluster", "rejoin", &name, "--reason", "no", "--yes"]);
    let stderr = String::from_utf8_lossy(&present.stderr).into_owned();
    assert!(present.status.code() == Some(5) && stderr.contains("is already admitted"), "{stderr}");

    let (status, log) = cluster.stop_node(new, WITHIN).await;
    assert!(status.success(), "{log}");
    assert!(log.contains("transferring leadership before this node stops"), "{log}");
    assert!(!log.contains("the leadership transfer timed out"), "{log}");
    assert_ne!(cluster.leader().await, new);

    let change = (name.replace("node-", "node/node-"), "transfer-leader: maintenance of the rack".to_owned());
    eventually("the change in the audit log", WITHIN, async || {
        let changes = changes(&cluster).await?;
        if changes.contains(&change) { Ok(()) } else { Err(format!("{changes:?}")) }
    })
    .await;
}

/// Returns the object and reason of each cluster change in the audit log.
async fn changes(cluster: &Cluster) -> Result<Vec<(String, String)>, String> {
    let audit = cluster.admin().watch_audit(v1::WatchAuditRequest::default()).await;
    let mut audit = audit.map_err(|error| format!("{error:?}"))?;
    let mut changes = Vec::new();
    while let Some(message) = audit.message().await.map_err(|status| status.to_string())? {
        let record = message.record.expect("a message carries a record");
        if record.action == "cluster.change" {
            changes.push((record.object, record.detail));
        }
    }
    Ok(changes)
}
