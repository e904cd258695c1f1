//! Other tools that write the Secret or the workload.

use serde_json::json;

use super::world::{App, FIRST_PASSWORD, World, next_second, owned_by, wait_for};

fn write_as(app: &App<'_>, manager: &str, key: &str, value: &str) {
    app.patch_as(manager, "secrets/db", &json!({ "stringData": { key: value } }));
}

pub async fn an_overwritten_key_is_repaired_three_times(world: &World) {
    let app = world.app("edited", 2).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    app.deploy("orders", &json!({})).await;
    for _ in 0..3 {
        write_as(&app, "argocd-controller", "password", "from-git");
        wait_for("the repair", async || app.secret("password") == FIRST_PASSWORD).await;
        app.wait_for_binding("have version 1").await;
    }
    write_as(&app, "argocd-controller", "password", "from-git");
    app.wait_for_finding(&[
        "warning delivery-failing",
        "`argocd-controller` keeps overwriting key `password`",
    ])
    .await;
    assert_eq!(app.restart_of("orders"), None, "its pod has never had the wrong value");
    app.add_replica("orders", 2).await;
    app.wait_for_finding(&["critical delivery-failing"]).await;

    app.patch_as("argocd-controller", "secrets/db", &json!({ "data": { "password": null } }));
    app.replace_pod("orders", 2, 1).await;
    app.wait_for_binding("have version 1").await;
    assert_eq!(app.findings().await, [""; 0]);
}

pub async fn a_pod_that_started_with_a_wrong_value_is_replaced(world: &World) {
    let app = world.app("external", 1).await;
    app.create_secret(&json!({ "metadata": { "ownerReferences": owned_by("SealedSecret", "db") } }));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    let first = app.wait_for_binding("have version 1").await;
    write_as(&app, "kubectl-create", "root", "another-key-of-the-same-writer");
    wait_for("the operator to see the write", async || {
        app.wait_for_binding("have version 1").await["secretUpdateTime"] != first["secretUpdateTime"]
    })
    .await;

    write_as(&app, "controller", "password", "outdated");
    app.wait_for_finding(&["warning delivery-failing", "no longer holds version 1"]).await;
    app.add_replica("orders", 2).await;
    app.wait_for_finding(&["critical delivery-failing"]).await;
    assert_eq!(app.restart_of("orders"), None);
    write_as(&app, "controller", "password", FIRST_PASSWORD);
    app.wait_for_binding("the previous value is still in 1 of 2 pods").await;
    let restart = wait_for("the restart", async || app.restart_of("orders")).await;
    next_second().await;
    write_as(&app, "controller", "root", "another-key-during-the-rollout");
    app.replace_pod("orders", 2, 1).await;
    app.wait_for_binding("have version 1").await;
    assert_eq!(app.restart_of("orders"), Some(restart));

    let rotation = app.start_rotation().await;
    app.wait_for_rotation(&rotation, |it| it.waiting_for_delivery.contains("belongs to SealedSecret/db"))
        .await;
    assert!(app.has_first_login().await);
}

pub async fn a_missing_probe_and_the_keys_of_a_deleted_secret_are_named(world: &World) {
    let app = world.app("deleted", 2).await;
    app.create_secret(&json!({}));
    app.deploy("orders", &json!({})).await;
    app.bind(&json!({}));
    app.wait_for_binding("Deployment/orders has no readiness probe").await;
    let strategy = json!({ "type": "Recreate", "rollingUpdate": null });
    app.patch_as("kubectl", "deployments/orders", &json!({ "spec": { "strategy": strategy } }));
    app.wait_for_binding("Deployment/orders has the strategy `Recreate`").await;
    app.delete("secrets/db");
    wait_for("the Event", async || app.get("events").to_string().contains("without its other keys: `root`"))
        .await;
    assert_eq!(app.secret("password"), FIRST_PASSWORD);
}

pub async fn pods_are_evicted_if_an_owner_undoes_the_restart(world: &World) {
    let app = world.app("owned", 2).await;
    app.create_secret(&json!({}));
    // Without `minReadySeconds` or a probe, one pod would be evicted before the first restart.
    let spec = json!({ "replicas": 2, "minReadySeconds": 1 });
    let owned = json!({ "metadata": { "ownerReferences": owned_by("Grafana", "main") }, "spec": spec });
    app.deploy("grafana", &owned).await;
    app.add_replica("grafana", 2).await;
    app.bind(&json!({}));
    app.wait_for_binding("have version 1").await;
    let rotation = app.start_rotation().await;
    for _ in 0..2 {
        wait_for("the restart", async || app.restart_of("grafana")).await;
        let own_template = json!({ "spec": { "template": { "metadata": { "annotations": null } } } });
        app.patch_as("grafana-operator", "deployments/grafana", &own_template);
    }
    let is_evicted = |number| app.is_terminating(&format!("grafana-{number}"));
    for number in [1, 2] {
        wait_for("an eviction", async || is_evicted(number)).await;
        // A pod from the second of the Secret's change would count as old.
        next_second().await;
        app.add_replica("grafana", number + 2).await;
        assert!(number == 2 || !is_evicted(2), "only one pod is missing at a time");
        app.delete(&format!("pods/grafana-{number}"));
    }
    app.wait_for_rotation(&rotation, |it| it.stage == "settled").await;
    assert_eq!(app.restart_of("grafana"), None);
}
