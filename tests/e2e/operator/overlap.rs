//! A binding that has acknowledged keeps the old login working if its pods lose the new one during the overlap.

use chrono::{SecondsFormat, Utc};
use harness::stage::SingleNode;
use serde_json::json;

use super::world::{App, FIRST_PASSWORD, World, next_second, wait_for};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mishap {
    SecretReverted,
    PodsCrash,
    PodsUnready,
}

pub async fn a_failure_after_the_acknowledgement_keeps_the_old_login(world: &World) {
    for (name, slow_name, mishap) in [
        ("reverted", "reverted-slow", Mishap::SecretReverted),
        ("crashing", "crashing-slow", Mishap::PodsCrash),
        ("unwell", "unwell-slow", Mishap::PodsUnready),
    ] {
        let (app, slow) = (world.app(name, 2).await, world.namespace(slow_name, name));
        let rotation = acknowledge_before(&app, &slow, mishap).await;
        let consumer = format!("kubernetes.{name}.db");
        let cause = cause(&app, mishap).await;
        app.wait_for_binding(cause).await;
        if mishap != Mishap::SecretReverted {
            app.wait_for_binding("aborting the rotation puts the old one back").await;
        }
        app.wait_for_rotation(&rotation, |it| it.waiting_for.contains(&consumer)).await;
        slow.delete("deployments/posts");
        slow.delete("pods/posts-1");
        app.wait_for_rotation(&rotation, |it| it.waiting_for == [consumer.as_str()]).await;
        // Pods that have the old value back say nothing about the new one.
        let is_expected = |text: &String| {
            text.contains("rollout-halted")
                && text.contains(cause)
                && text.contains("rolls the rotation back") == (mishap != Mishap::SecretReverted)
        };
        wait_for("the finding", async || app.findings().await.iter().any(is_expected)).await;
        assert!(app.has_first_login().await, "{name}");

        resolve(&app, &slow, mishap).await;
        app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
        assert!(!app.has_first_login().await, "{name}");
    }
}

pub async fn a_binding_that_is_created_during_the_overlap_keeps_the_old_login(world: &World) {
    let app = world.app("restored", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    let rotation = app.start_rotation().await;
    app.wait_for_rotation(&rotation, |it| it.stage == "drain").await;
    app.bind(&json!({}));
    app.wait_for_binding("the previous value is still in 1 of 1 pods").await;
    app.wait_for_rotation(&rotation, |it| !it.waiting_for_jobs.is_empty()).await;
    world.node.assert_refused("revolve schedule trigger restored", &rotation);
    assert!(app.has_first_login().await, "the pod still has it");

    app.replace_pod("orders", 1, 2).await;
    app.wait_for_rotation(&rotation, |it| it.waiting_for_jobs.is_empty()).await;
}

pub async fn the_old_login_outlasts_an_operator_that_is_killed_after_it_has_acknowledged(world: &mut World) {
    let app = world.app("unwatched", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    let declare_batch = |is_required: bool| {
        let spec =
            format!("owner: team, required: {is_required}, subscription: {{credentials: [unwatched]}}");
        SingleNode::apply("Consumer", "batch", &spec)
    };
    world.node.run(&declare_batch(true));
    let rotation = app.start_rotation().await;
    app.replace_pod("orders", 1, 2).await;
    app.wait_for_rotation(&rotation, |it| it.waiting_for == ["batch"]).await;

    world.kill_operator();
    let app = world.existing_app("unwatched");
    sync(&app, "unwatched_a", FIRST_PASSWORD).await;
    app.add_replica("orders", 3).await;
    app.delete("pods/orders-2");
    world.node.run(&declare_batch(false));
    app.wait_for_rotation(&rotation, |it| it.stage == "settled" || !it.waiting_for_delivery.is_empty()).await;
    assert!(app.has_first_login().await, "the only pod has it");

    world.start_operator();
    let app = world.existing_app("unwatched");
    app.wait_for_binding("the previous value is still in 1 of 1 pods").await;
    next_second().await;
    assert!(app.has_first_login().await, "the pod still has it");
    app.replace_pod("orders", 3, 2).await;
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
    assert!(!app.has_first_login().await);
}

/// Starts a rotation that `app` acknowledges, and that a paused workload of `slow` keeps open.
async fn acknowledge_before(app: &App<'_>, slow: &App<'_>, mishap: Mishap) -> String {
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({ "writeSecret": mishap != Mishap::SecretReverted }));
    app.wait_for_binding("have version 1").await;
    slow.bind(&json!({ "credential": app.name }));
    slow.wait_for_binding("have version 1").await;
    slow.deploy("posts", &json!({ "spec": { "paused": true } })).await;
    let rotation = app.start_rotation().await;
    slow.wait_for_binding("it is paused").await;
    if mishap == Mishap::SecretReverted {
        sync(app, &slow.secret("username"), &slow.secret("password")).await;
    }
    app.replace_pod("orders", 1, 2).await;
    let slow_consumer = format!("kubernetes.{}.db", slow.name);
    app.wait_for_rotation(&rotation, |it| it.waiting_for == [slow_consumer.as_str()]).await;
    rotation
}

/// Returns what the binding should report.
async fn cause(app: &App<'_>, mishap: Mishap) -> &'static str {
    let now = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
    let mut status = app.get("pods/orders-2")["status"].take();
    status["conditions"] = json!([{ "type": "Ready", "status": "False", "lastTransitionTime": now }]);
    status["containerStatuses"][0]["ready"] = false.into();
    match mishap {
        Mishap::SecretReverted => {
            sync(app, &format!("{}_a", app.name), FIRST_PASSWORD).await;
            app.replace_pod("orders", 2, 2).await;
            "no longer holds version 2"
        }
        Mishap::PodsCrash => {
            let run = json!({ "exitCode": 1, "startedAt": now, "finishedAt": now });
            status["containerStatuses"][0]["state"] = json!({ "terminated": run });
            app.patch_as("kubelet", "pods/orders-2/status", &json!({ "status": status }));
            "exited with code 1"
        }
        Mishap::PodsUnready => {
            app.patch_as("kubelet", "pods/orders-2/status", &json!({ "status": status }));
            "no pod is ready any more"
        }
    }
}

async fn resolve(app: &App<'_>, slow: &App<'_>, mishap: Mishap) {
    match mishap {
        Mishap::SecretReverted => {
            sync(app, &slow.secret("username"), &slow.secret("password")).await;
            app.wait_for_binding("the previous value is still in 1 of 1 pods").await;
            assert!(app.has_first_login().await, "the pod still has it");
            app.replace_pod("orders", 3, 2).await;
        }
        // One working pod is enough.
        Mishap::PodsCrash => app.add_replica("orders", 3).await,
        Mishap::PodsUnready => {
            app.patch_as("kubectl", "deployments/orders", &json!({ "spec": { "replicas": 0 } }));
            app.delete("pods/orders-2");
            app.wait_for_binding("Deployment/orders failed with version 2, and has not worked since").await;
            assert!(app.has_first_login().await, "no pod has worked with the new login since");
            app.patch_as("kubectl", "deployments/orders", &json!({ "spec": { "replicas": 1 } }));
            app.add_replica("orders", 3).await;
        }
    }
}

/// Writes the Secret as another tool.
async fn sync(app: &App<'_>, username: &str, password: &str) {
    let data = json!({ "username": username, "password": password });
    app.patch_as("sync", "secrets/db", &json!({ "stringData": data }));
    next_second().await;
}
