//! The operator and a kubelet whose clocks differ from the API server's.

use chrono::{SecondsFormat, TimeDelta, Utc};
use harness::surroundings;
use serde_json::json;

use super::world::{World, wait_for};

pub async fn a_wrong_clock_shortens_no_wait(world: &mut World) {
    world.kill_operator();
    let library = surroundings::faketime();
    world.start_operator_with(&format!(
        "LD_PRELOAD={} FAKETIME=+15m FAKETIME_DONT_FAKE_MONOTONIC=1",
        library.display()
    ));

    let app = world.app("reloading", 2).await;
    let container =
        json!({ "name": "app", "image": "app", "volumeMounts": [{ "name": "db", "mountPath": "/db" }] });
    let pod =
        json!({ "containers": [container], "volumes": [{ "name": "db", "secret": { "secretName": "db" } }] });
    let metadata = json!({ "annotations": { "revolve.dev/restart": "false" } });
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({ "metadata": metadata, "spec": { "template": { "spec": pod } } })).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    app.start_rotation().await;
    app.wait_for_binding("is given time to reload").await;

    let app = world.app("unproven", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    app.patch_as("kubectl", "credentialbindings/db", &json!({ "spec": { "minReady": "5m" } }));
    app.start_rotation().await;
    wait_for("the restart", async || app.restart_of("orders")).await;
    app.add_replica("orders", 2).await;
    let early = (Utc::now() - TimeDelta::minutes(15)).to_rfc3339_opts(SecondsFormat::Secs, true);
    let conditions = json!([{ "type": "Ready", "status": "True", "lastTransitionTime": early }]);
    app.patch_as("kubelet", "pods/orders-2/status", &json!({ "status": { "conditions": conditions } }));
    app.delete("pods/orders-1");
    app.wait_for_binding("have not yet been ready for `minReady`").await;
}
