//! SCIM as an independent conformance checker sees it, and what `owner leave` reports.

use std::time::Duration;

use client::v1;
use harness::{Cluster, eventually, stage::WITHIN, surroundings};
use secrecy::ExposeSecret as _;
use tokio::process::Command;

const CHECK: &str = include_str!("scim/check.py");
const CHECK_WITHIN: Duration = Duration::from_secs(300);

#[tokio::test]
async fn scim2_tester_passes_every_check() {
    let cluster = start_at_level_4().await;
    let token = cluster.token("directory", "directory", "operator").await;
    let url = format!("http://{}/v1/scim", cluster.client_address(cluster.leader().await));
    let mut command = Command::new(surroundings::scim_python());
    command.args(["-c", CHECK, &url]).env("SCIM_TOKEN", token.expose_secret()).kill_on_drop(true);
    let output = tokio::time::timeout(CHECK_WITHIN, command.output()).await.expect("it finishes").unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{report}{}", String::from_utf8_lossy(&output.stderr));
    assert!(report.contains("SUCCESS check_replace_attribute"), "it did not reach the users: {report}");
}

#[tokio::test]
async fn owner_leave_names_the_tokens_that_it_revoked_and_those_that_it_left_alone() {
    let cluster = start_at_level_4().await;
    cluster.token("billing", "billing", "backup").await;
    cluster.token("laptop", "billing", "operator").await;
    let output = cluster.cli(["owner", "leave", "billing", "--reason", "left"]);
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{notes}");
    assert!(
        notes.contains("revoked tokens: laptop\n") && notes.contains("spare tokens: billing;"),
        "{notes}"
    );
}

async fn start_at_level_4() -> Cluster {
    let cluster = Cluster::start().await;
    let admin = cluster.admin();
    eventually("feature level 4", WITHIN, async || {
        let status = admin.get_cluster(v1::GetClusterRequest {}).await;
        status.is_ok_and(|status| status.feature_level >= 4)
    })
    .await;
    cluster
}
