//! Runs an independent SCIM conformance checker, and checks the output of `owner leave`.

use std::time::Duration;

use harness::{Cluster, eventually, stage::WITHIN, surroundings};
use revolve_client::v1;
use tokio::process::Command;

const CHECK_SCRIPT: &str = include_str!("scim/check.py");
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

#[tokio::test]
async fn scim2_tester_passes_every_check() {
    let cluster = start_at_level_4().await;
    let request = api::v1::IssueTokenRequest {
        name: "directory".into(),
        role: "operator".into(),
        environments: vec!["scim".into()],
        ..Default::default()
    };
    let token = cluster.admin().create_token(request).await.unwrap().token;
    let url = format!("http://{}/v1/scim", cluster.client_address(cluster.leader().await));
    let mut command = Command::new(surroundings::scim_python());
    command.args(["-c", CHECK_SCRIPT, &url]).env("SCIM_TOKEN", &token).kill_on_drop(true);
    let output = tokio::time::timeout(CHECK_TIMEOUT, command.output())
        .await
        .expect("the checker finishes in time")
        .unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{report}{}", String::from_utf8_lossy(&output.stderr));
    assert!(report.contains("SUCCESS check_replace_attribute"), "the user checks did not run: {report}");
}

#[tokio::test]
async fn owner_leave_lists_revoked_and_retained_tokens() {
    let cluster = start_at_level_4().await;
    cluster.token("billing", "billing", "backup").await;
    cluster.token("laptop", "billing", "operator").await;
    let output = cluster.cli(["owner", "leave", "billing", "--reason", "left"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(
        stderr.contains("revoked tokens: laptop\n") && stderr.contains("tokens that keep working: billing;"),
        "{stderr}"
    );
}

#[tokio::test]
async fn owner_leave_warns_of_a_name_that_matches_nothing() {
    let cluster = start_at_level_4().await;
    cluster.token("laptop", "billing", "operator").await;
    for (name, is_unknown) in [("biling", true), ("billing", false)] {
        let output = cluster.cli(["owner", "leave", name, "--reason", "left"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_eq!(stderr.contains("check the spelling"), is_unknown, "{stderr}");
    }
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
