//! Which pods a rotation and an abort replace and wait for.

use serde_json::{Value, json};

use super::world::{App, FIRST_PASSWORD, World, next_second, owned_by, reading_all_keys, wait_for};

fn reading(keys: &[&str]) -> Value {
    let variable =
        |key: &&str| json!({ "name": key, "valueFrom": { "secretKeyRef": { "name": "db", "key": key } } });
    let variables = Vec::from_iter(keys.iter().map(variable));
    json!({ "spec": { "template": { "spec": { "containers": [{ "name": "app", "image": "app", "env": variables }] } } } })
}

pub async fn a_dry_run_predicts_that_only_users_of_bound_keys_restart(world: &World) {
    let app = world.app("shared", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &reading(&["password", "username"])).await;
    app.deploy("database", &reading(&["root"])).await;
    app.deploy("setup", &json!({ "metadata": { "annotations": { "revolve.dev/ignore": "true" } } })).await;
    let secret = app.get("secrets/db");
    app.bind(&json!({ "dryRun": true }));
    let workload = |name: &str, keys: &[&str], action: &str| json!({ "name": format!("Deployment/{name}"), "keys": keys, "restartsNow": false, "atRotation": action });
    let workloads = [
        workload("orders", &["password", "username"], "Restart"),
        workload("database", &["root"], "None"),
        workload("setup", &["*"], "None"),
    ];
    let expected = json!({ "writtenKeys": [], "workloads": workloads, "obstacles": [] });
    assert_eq!(app.wait_for_binding("Ready DryRun").await["preview"], expected);

    app.start_pod("debug", json!({ "spec": reading_all_keys() })).await;
    app.wait_for_binding("Stalled DryRunBlocked: Pod/debug would keep the old value").await;
    app.delete("pods/debug");
    assert_eq!(app.get("secrets/db"), secret);
    assert!(!world.node.run("revolve consumer list").contains("shared"));

    app.patch_as("kubectl", "credentialbindings/db", &json!({ "spec": { "dryRun": false } }));
    assert_eq!(app.wait_for_binding("have version 1").await["workloads"], json!(["Deployment/orders"]));
    assert_eq!(app.restart_of("orders"), None);

    app.patch_as("kubectl", "deployments/orders", &reading(&["password"]));
    app.wait_for_binding("Deployment/orders reads only the password").await;
    let rotation = app.start_rotation().await;
    wait_for("the halt", async || app.findings().await.iter().any(|it| it.contains("rollout-halted"))).await;
    assert_eq!(app.secret("password"), FIRST_PASSWORD);
    app.patch_as("kubectl", "deployments/orders", &reading(&["password", "username"]));
    app.wait_for_binding("Reconciling RollingOut: Deployment/orders").await;
    app.replace_pod("orders", 1, 2).await;
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
    assert_eq!(["database", "setup"].map(|name| app.restart_of(name)), [None, None]);
    assert!(!app.has_first_login().await && app.secret("root") == "of-the-superuser");
    assert_eq!(app.findings().await, [""; 0]);
    a_removed_key_counts_until_its_last_pod_is_gone(&app).await;
}

async fn a_removed_key_counts_until_its_last_pod_is_gone(app: &App<'_>) {
    app.wait_for_acknowledgements().await;
    let keys = json!({ "username": null, "password": null, "url": "url" });
    app.patch_as("kubectl", "credentialbindings/db", &json!({ "spec": { "keys": keys } }));
    app.wait_for_binding("Stalled KeyInUse: Deployment/orders still reads key `password`").await;
    assert!(app.can_log_in(&app.secret("username"), &app.secret("password")).await);

    app.patch_as("kubectl", "deployments/orders", &reading(&["url"]));
    app.wait_for_binding("the previous value is still in 1 of 1 pods").await;
    app.replace_pod("orders", 2, 2).await;
    app.wait_for_binding("have version 2").await;
}

pub async fn an_abort_waits_for_exactly_the_pods_with_the_aborted_value(world: &World) {
    let app = world.app("aborted", 2).await;
    app.create_secret(&json!({}));
    app.deploy("paused", &json!({ "spec": { "paused": true } })).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    let rotation = app.start_rotation().await;
    app.wait_for_binding("it is paused").await;

    let later = world.namespace("later", "aborted");
    later.bind(&json!({ "credential": "aborted" }));
    later.wait_for_binding("have version 2").await;
    later.deploy("posts", &json!({})).await;
    let aborted_password = later.secret("password");
    world.node.run(&format!("revolve rotation abort {rotation} --reason test --yes"));
    app.wait_for_binding("have version 1").await;
    later.wait_for_binding("the previous value is still in 1 of 1 pods").await;
    app.wait_for_rotation(&rotation, |it| it.waiting_for == ["kubernetes.later.db"]).await;
    assert!(app.can_log_in("aborted_b", &aborted_password).await);

    later.replace_pod("posts", 1, 1).await;
    app.wait_for_rotation(&rotation, |it| it.stage == "aborted").await;
    assert!(!app.can_log_in("aborted_b", &aborted_password).await && app.has_first_login().await);
    assert_eq!(later.secret("password"), FIRST_PASSWORD);
}

pub async fn an_argo_rollout_is_restarted(world: &World) {
    let app = world.app("argo", 2).await;
    app.create_secret(&json!({}));
    let pair = json!({ "replicas": 2, "workloadRef": { "kind": "Deployment", "name": "template" } });
    deploy_rollout(&app, "pair", pair).await;
    deploy_rollout(&app, "single", json!({ "template": { "spec": reading_all_keys() } })).await;
    app.bind(&json!({}));
    assert_eq!(
        app.wait_for_binding("have version 1").await["workloads"],
        json!(["Rollout/pair", "Rollout/single"])
    );
    app.start_rotation().await;
    wait_for("`restartAt`", async || app.get("rollouts/pair")["spec"]["restartAt"].is_string()).await;
    let single = wait_for("the annotation", async || {
        let spec = app.get("rollouts/single")["spec"].take();
        spec["template"]["metadata"]["annotations"].is_object().then_some(spec)
    });
    assert!(single.await["restartAt"].is_null(), "a restart would evict the only pod");
    tokio::join!(
        Box::pin(a_cancelled_restart_is_finished_by_eviction(&app)),
        Box::pin(a_locked_out_pod_is_deleted_despite_its_disruption_budget(world)),
    );
}

async fn a_cancelled_restart_is_finished_by_eviction(app: &App<'_>) {
    next_second().await;
    app.start_pod("pair-2", pod_of_rollout("pair")).await;
    assert!(!app.is_terminating("pair-1"), "Argo Rollouts is still restarting");
    let restart_at = app.get("rollouts/pair")["spec"]["restartAt"].take();
    app.patch_as("argo-rollouts", "rollouts/pair", &json!({ "status": { "restartedAt": restart_at } }));
    wait_for("the eviction", async || app.is_terminating("pair-1")).await;
    assert!(!app.is_terminating("pair-2"));
}

async fn a_locked_out_pod_is_deleted_despite_its_disruption_budget(world: &World) {
    let app = world.app("unready", 1).await;
    app.create_secret(&json!({}));
    let budget = json!({ "metadata": { "name": "all" }, "spec": { "minAvailable": 2, "selector": {} } });
    app.create("poddisruptionbudgets", budget);
    deploy_rollout(&app, "pair", json!({ "replicas": 2, "template": { "spec": reading_all_keys() } })).await;
    app.start_pod("pair-2", pod_of_rollout("pair")).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    app.start_rotation().await;
    app.wait_for_binding("the previous value is still in 2 of 2 pods").await;
    next_second().await;
    app.start_pod("pair-3", pod_of_rollout("pair")).await;

    let unready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "False" }] } });
    app.patch_as("kubelet", "pods/pair-3/status", &unready);
    app.patch_as("kubelet", "pods/pair-1/status", &unready);
    wait_for("the deletion", async || app.is_terminating("pair-1")).await;
    assert!(!app.is_terminating("pair-2"), "it is ready");
    assert!(!app.is_terminating("pair-3"), "it has the new value");
}

/// Creates an Argo Rollout and its pod `NAME-1`.
async fn deploy_rollout(app: &App<'_>, name: &str, spec: Value) {
    let rollout = json!({ "apiVersion": "argoproj.io/v1alpha1", "kind": "Rollout", "metadata": { "name": name }, "spec": spec });
    app.create("rollouts", rollout);
    app.start_pod(&format!("{name}-1"), pod_of_rollout(name)).await;
}

fn pod_of_rollout(name: &str) -> Value {
    let owners = owned_by("ReplicaSet", &format!("{name}-h"));
    let metadata = json!({ "labels": { "rollouts-pod-template-hash": "h" }, "ownerReferences": owners });
    json!({ "metadata": metadata, "spec": reading_all_keys() })
}
