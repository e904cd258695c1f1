//! After more than a year, a cluster with the default settings has pruned its history and replaced its data key.

use std::time::Duration;

use harness::stage::{CREDENTIAL, WITHIN, demo::DemoStage};
use harness::{Setup, eventually, http};
use revolve_client::v1;
use secrecy::ExposeSecret as _;

const DAY: Duration = Duration::from_secs(86_400);

#[tokio::test]
async fn old_tokens_and_revocations_are_pruned_and_the_data_key_is_replaced() {
    let mut stage = DemoStage::with_credential(Setup { false_clocks: true, ..Setup::default() }).await;
    let run = |stage: &DemoStage, line: &str| {
        let output = stage.cluster.cli_with_retries(line.split(' '));
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let token = stage.cluster.token("nightly", "nightly", "backup").await;
    run(&stage, "token revoke nightly --reason replaced --yes");
    let revoked = run(&stage, &format!("revoke {CREDENTIAL} --reason leaked --yes"));
    let listed =
        stage.client.revocations(revolve_client::proto::ListRevocationsRequest::default()).await.unwrap();
    let id = &listed.revocations.first().expect(&revoked).id;
    eventually("a replacement", WITHIN, async || {
        let credential = stage.credential().await;
        (credential.current_version == 2 && credential.rotation.is_empty()).then_some(()).ok_or(credential)
    })
    .await;

    stage.cluster.stop_node(1, WITHIN).await;
    stage.cluster.set_clocks_ahead(401 * DAY);
    stage.cluster.start_node(1);
    stage.cluster.ready(1).await;
    eventually("the pruning", WITHIN, async || {
        let tokens = run(&stage, "token list");
        if tokens.contains("were pruned (1)") && !tokens.contains("nightly") { Ok(()) } else { Err(tokens) }
    })
    .await;
    assert!(run(&stage, "revocation list").contains("were pruned (1)"));
    assert!(run(&stage, &format!("revocation status {id}")).contains("was completed and pruned"));
    let admin = stage.cluster.admin_token();
    let (_, page) = http::get(&stage.cluster, 1, "/v1/tokens", Some(admin.expose_secret())).await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&page).unwrap()["pruned"]["count"], 1, "{page}");
    assert_eq!(http::get(&stage.cluster, 1, "/v1/status", Some(token.expose_secret())).await.0, 401);

    eventually("the first data key to be destroyed", WITHIN, async || {
        let keys = stage.client.get_key_status(v1::GetKeyStatusRequest {}).await.unwrap().data_keys;
        if keys.iter().map(|key| &key.state).eq(["destroyed", "active"]) { Ok(()) } else { Err(keys) }
    })
    .await;
    assert!(stage.log_in(&stage.secret().await).await.is_some(), "the resealed secret still logs in");
}
