//! The leader notices by itself that it can no longer use a real server.

use harness::{
    eventually,
    stage::{ROTATOR, Setup, Stage, WITHIN, no_overlap, single_user},
};

#[tokio::test]
async fn a_refusal_is_a_finding_until_the_access_is_restored() {
    let limits = vec![("watch_every_ms".to_owned(), 1_000)];
    let cluster = harness::Setup { limits, ..harness::Setup::default() };
    let stage = Stage::start(Setup { cluster, ..Setup::default() }, &single_user(), no_overlap()).await;
    wait_for_health(&stage, "reached").await;

    let change = format!(
        "ALTER ROLE {ROTATOR} PASSWORD 'another-password'; COMMIT; \
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{ROTATOR}'"
    );
    stage.postgres.admin().await.batch_execute(&change).await.unwrap();
    wait_for_health(&stage, "refuses Revolve").await;
    let status = || String::from_utf8(stage.cluster.cli(["status", "-o", "json"]).stdout).unwrap();
    assert!(status().contains("access-refused"), "{}", status());

    stage.apply(vec![stage.target("another-password").into()]).await;
    wait_for_health(&stage, "reached").await;
    assert!(!status().contains("access-refused"), "{}", status());
}

async fn wait_for_health(stage: &Stage, expected: &str) {
    eventually(format!("the state `{expected}`"), WITHIN, async || {
        let list = String::from_utf8_lossy(&stage.cluster.cli(["target", "list"]).stdout).into_owned();
        if list.contains(expected) { Ok(()) } else { Err(list) }
    })
    .await;
}
