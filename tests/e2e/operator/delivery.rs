//! A password that cannot be delivered is not changed, and a broken binding is a finding.

use serde_json::json;

use super::world::{World, wait_for};

pub async fn an_immutable_secret_holds_up_the_only_password(world: &World) {
    let app = world.app("immutable", 1).await;
    app.create_secret(&json!({ "immutable": true }));
    app.bind(&json!({}));
    app.wait_for_binding("Stalled SecretNotWritable").await;
    app.wait_for_finding(&["warning delivery-failing", "Secret `db` is immutable"]).await;
    let rotation = app.start_rotation().await;
    app.wait_for_rotation(&rotation, |it| it.waiting_for_delivery.contains("is immutable")).await;
    assert!(app.has_first_login().await);

    app.delete("secrets/db");
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
    assert!(app.can_log_in("immutable_a", &app.secret("password")).await && !app.has_first_login().await);
    assert_eq!(app.findings().await, [""; 0]);
}

pub async fn pods_are_not_trusted_after_an_immutable_secret_is_recreated(world: &World) {
    let app = world.app("cached", 2).await;
    app.create_secret(&json!({ "immutable": true }));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    app.wait_for_binding("a Secret with a new name").await;
    app.delete("secrets/db");
    app.create_secret(&json!({}));
    app.wait_for_binding("Stalled SecretCached").await;
    let rotation = app.start_rotation().await;
    app.replace_pod("orders", 1, 2).await;
    app.wait_for_finding(&["rollout-halted", "was immutable"]).await;
    assert!(app.has_first_login().await);

    app.delete("deployments/orders");
    app.delete("pods/orders-2");
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
}

pub async fn a_forced_rotation_that_locks_pods_out_is_critical(world: &World) {
    let app = world.app("forced", 1).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({ "spec": { "paused": true } })).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    assert_eq!(app.findings().await, [""; 0], "a pause is ordinary");
    let rotation = app.start_rotation().await;
    app.wait_for_finding(&["warning delivery-failing", "Deployment/orders", "it is paused", &rotation]).await;
    assert!(app.has_first_login().await);

    world.node.run(&format!("revolve rotation retry {rotation}"));
    app.wait_for_finding(&["critical rollout-halted", "no longer works", "Deployment/orders"]).await;
    app.patch_as("kubectl", "deployments/orders", &json!({ "spec": { "paused": false } }));
    app.replace_pod("orders", 1, 2).await;
    app.wait_for_binding("have version 2").await;
    assert_eq!(app.findings().await, [""; 0]);
}

pub async fn withdrawn_access_is_a_finding(world: &World) {
    let app = world.app("withdrawn", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    world.api.call("DELETE", "/apis/revolve.dev/v1/namespaces/revolve/namespaceaccesses/withdrawn");
    app.wait_for_finding(&["has lost its access", "revolve consumer remove kubernetes.withdrawn.db"]).await;
    app.delete("deployments/orders");
    app.delete("pods/orders-1");
    wait_for("the finding to clear", async || app.findings().await.is_empty()).await;
    assert!(!world.node.run("revolve consumer list").contains("withdrawn"));
}

pub async fn the_only_password_waits_for_a_killed_operator(world: &mut World) {
    let app = world.app("alone", 1).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    let metrics = world.metrics.request("GET", "/metrics").1;
    for line in [
        "revolve_operator_leader 1",
        r#"revolve_operator_binding_ready{namespace="alone",name="db"} 1"#,
        r#"revolve_operator_binding_stalled{namespace="withdrawn",name="db"} 1"#,
        r#"revolve_operator_restarts_total{method="eviction"} 3"#,
        r#"revolve_operator_restarts_total{method="deletion"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}\n{metrics}");
    }

    world.kill_operator();
    let app = world.existing_app("alone");
    let rotation = app.start_rotation().await;
    app.wait_for_rotation(&rotation, |it| {
        it.waiting_for_delivery.contains("is its operator or agent running?")
    })
    .await;
    assert!(app.has_first_login().await);
    world.start_operator();
    let app = world.existing_app("alone");
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
    assert!(app.can_log_in("alone_a", &app.secret("password")).await);
    assert_eq!(app.findings().await, [""; 0]);
}
