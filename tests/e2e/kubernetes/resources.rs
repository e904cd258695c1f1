//! Revolve's resources as custom resources.

use std::time::Duration;

use harness::kube_cluster::wait_for;
use serde_json::{Value, json};

use crate::fixture::{ADMIN_PASSWORD, ADMIN_USER, Fixture, database_url};

const ALL_KINDS: &str = include_str!("resources/all-kinds.yaml");
const OPERATOR_USER: &str = "system:serviceaccount:revolve:revolve-operator";
/// Covers two idle passes of the controller.
const IDLE_OBSERVATION: Duration = Duration::from_secs(22);

#[tokio::test]
async fn custom_resources_converge_stay_isolated_and_are_deleted_safely() {
    let fixture = Fixture::start().await;
    every_kind_converges_once_the_database_is_up(&fixture).await;
    a_changed_secret_does_not_undo_the_rotated_own_login(&fixture).await;
    a_restart_and_idling_write_nothing(&fixture).await;
    drift_is_repaired(&fixture).await;
    tenants_stay_within_their_access(&fixture).await;
    deletion_keeps_the_login_working(&fixture).await;
}

async fn every_kind_converges_once_the_database_is_up(fixture: &Fixture) {
    fixture.create_users("cart").await;
    fixture.revolve(&["target", "delete", "pg-main", "--yes"]).await;
    fixture.cluster.create_namespace("shop").await;
    // Like the Service of a database that is still starting, this one has no endpoints.
    kubectl(fixture, "-n database create service clusterip late --tcp 5432").await;
    fixture.cluster.apply(ALL_KINDS).await;
    wait_for_reason(fixture, "shop", "credential/db", "TargetUnavailable").await;
    kubectl(fixture, "-n database set selector service/late app=postgres").await;
    wait_until_all_ready(fixture).await;
    let status = wait_for_version(fixture, "shop", "credential/db", 1).await;
    assert!(status["nextRotationTime"].as_str().unwrap() > status["lastRotationTime"].as_str().unwrap());
    let table = kubectl(fixture, "-n shop get credentials").await;
    assert!(table.contains("NEXT-ROTATION") && table.contains("Healthy") && !table.contains('<'), "{table}");
    let credential = fixture.revolve_json(&["credential", "get", "shop.db"]).await;
    assert_eq!(credential["metadata"]["labels"], json!({ "revolve.dev/namespace": "kubernetes/shop" }));
}

async fn a_changed_secret_does_not_undo_the_rotated_own_login(fixture: &Fixture) {
    kubectl(fixture, "-n revolve delete secret adopted").await;
    kubectl(fixture, "-n revolve annotate credential/own-login revolve.dev/rotate=1").await;
    wait_for_version(fixture, "revolve", "credential/own-login", 2).await;
    assert!(!fixture.can_log_in(&database_url(ADMIN_USER, ADMIN_PASSWORD)).await);

    let generation =
        async || fixture.revolve_json(&["target", "get", "pg"]).await["metadata"]["generation"].take();
    let before = generation().await;
    kubectl(fixture, r#"-n revolve patch secret pg-admin -p {"stringData":{"password":"outdated"}}"#).await;
    wait_for("the changed Secret to be applied", async || generation().await != before).await;
    kubectl(fixture, "-n shop annotate --overwrite credential/db revolve.dev/rotate=second").await;
    wait_for_version(fixture, "shop", "schedule/db", 2).await;
}

async fn a_restart_and_idling_write_nothing(fixture: &Fixture) {
    let writes = || {
        let mut writes = fixture.cluster.write_requests(OPERATOR_USER);
        writes.retain(|resource, _| resource.ends_with("/status") || resource == "events");
        writes
    };
    let audit_records = async || {
        let log = fixture.revolve(&["audit", "list", "--limit", "1000"]).await;
        [".put", "resource.", "schedule.trigger"].map(|action| log.matches(action).count())
    };
    let leader = async || kubectl(fixture, "-n revolve get leases -o jsonpath={..holderIdentity}").await;
    wait_for_version(fixture, "shop", "credential/db", 2).await;
    let (before, old_leader) = ((audit_records().await, writes()), leader().await);
    assert!(!before.0.contains(&0) && !before.1.is_empty(), "{before:?}");
    kubectl(fixture, "-n revolve rollout restart deployment/revolve-operator").await;
    wait_for("a new leader", async || ![old_leader.as_str(), ""].contains(&leader().await.as_str())).await;
    tokio::time::sleep(IDLE_OBSERVATION).await;
    assert_eq!((audit_records().await, writes()), before);
}

async fn drift_is_repaired(fixture: &Fixture) {
    let export = async || fixture.revolve(&["identity", "get", "shop.cart", "--output", "yaml"]).await;
    fixture.revolve_apply(&export().await.replace("keeps carts", "edited")).await;
    fixture.revolve(&["policy", "delete", "no-production", "--yes"]).await;
    wait_for("the edit to be undone", async || export().await.contains("keeps carts")).await;
    wait_for("the policy to return", async || fixture.try_revolve(&["policy", "get", "no-production"]).await)
        .await;
    wait_for_event(fixture, "DriftRepaired", "no-production").await;
}

async fn tenants_stay_within_their_access(fixture: &Fixture) {
    let identity = "owner: x, purpose: x, workload: x, environment: test, reviewBy: 2099-01-01";
    let foreign = format!(
        "apiVersion: revolve/v1\nkind: Identity\nmetadata: {{name: shop.foreign}}\nspec: {{{identity}}}"
    );
    fixture.revolve_apply(&foreign).await;
    let cases = [
        ("shop", "Identity", "root", "apiAccess: {role: admin}", "Forbidden"),
        ("shop", "Consumer", "all", "owner: x, subscription: {all: true}", "Forbidden"),
        ("shop", "Credential", "root", "identity: cart, target: pg, usernames: [postgres]", "Forbidden"),
        ("default", "Credential", "db", "identity: cart, target: pg, usernames: [cart_c]", "Forbidden"),
        ("default", "Schedule", "db", "credential: shop.db, timing: {every: 1d}", "DependencyMissing"),
        ("shop", "Identity", "foreign", identity, "Conflict"),
        ("shop", "Credential", "borrowed", "identity: foreign, target: pg, usernames: [cart_c]", "Conflict"),
        ("revolve", "Identity", "kubernetes", identity, "Conflict"),
        ("revolve", "Identity", "incomplete", "owner: x", "RefusedByRevolve"),
    ];
    let manifests =
        cases.map(|(namespace, kind, name, spec, _)| manifest(namespace, kind, name, spec)).join("---\n");
    fixture.cluster.apply(&manifests).await;
    for (namespace, kind, name, _, reason) in cases {
        wait_for_reason(fixture, namespace, &format!("{kind}/{name}"), reason).await;
    }
    fixture.cluster.run("kubectl", &["delete", "-f", "-"], &manifests).await.unwrap();
    let from_file =
        manifest("revolve", "Target", "file", "provider: postgres, adminPassword: {file: password}");
    assert!(fixture.cluster.try_apply(&from_file).await.unwrap_err().contains("adminPassword"));
}

async fn deletion_keeps_the_login_working(fixture: &Fixture) {
    let login = fixture.revolve_json(&["secret", "get", "shop.db"]).await;
    let url = database_url(login["username"].as_str().unwrap(), login["password"].as_str().unwrap());
    kubectl(fixture, "-n revolve delete revolve --all").await;
    wait_for_event(fixture, "Retained", "revolve credential release own-login").await;
    wait_for_event(fixture, "Retained", "revolve target delete pg").await;
    wait_for_event(fixture, "Removed", "store `secrets`").await;
    wait_for_reason(fixture, "shop", "credential/db", "Forbidden").await;

    kubectl(fixture, "-n revolve scale deployment/revolve-operator --replicas 0").await;
    kubectl(fixture, "delete namespace shop --timeout 3m").await;
    kubectl(fixture, "-n revolve scale deployment/revolve-operator --replicas 1").await;
    wait_for("the schedule to be removed", async || {
        !fixture.revolve(&["schedule", "list"]).await.contains("shop.db")
    })
    .await;
    assert!(fixture.can_log_in(&url).await);

    fixture.cluster.create_namespace("shop").await;
    fixture.cluster.apply(&ALL_KINDS.replace("revolve.dev/rotate: first", "")).await;
    wait_until_all_ready(fixture).await;
    wait_for_version(fixture, "shop", "credential/db", 2).await;
}

fn manifest(namespace: &str, kind: &str, name: &str, spec: &str) -> String {
    format!(
        "apiVersion: revolve.dev/v1\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n"
    )
}

async fn kubectl(fixture: &Fixture, line: &str) -> String {
    fixture.cluster.kubectl(&Vec::from_iter(line.split(' '))).await
}

async fn wait_until_all_ready(fixture: &Fixture) {
    wait_for("every resource to be ready", async || {
        let list = fixture.cluster.get_json(&["revolve", "--all-namespaces"]).await;
        let mut items =
            list["items"].as_array().unwrap().iter().filter(|item| item["kind"] != "NamespaceAccess");
        let unready = items.find(|item| {
            item["status"]["conditions"][0]["status"] != "True"
                || item["status"]["observedGeneration"] != item["metadata"]["generation"]
        });
        unready.map_or(Ok(()), |item| Err(format!("{}: {}", item["kind"], item["status"])))
    })
    .await;
}

async fn wait_for_reason(fixture: &Fixture, namespace: &str, object: &str, reason: &str) {
    wait_for_status(fixture, namespace, object, |status| status["conditions"][0]["reason"] == reason).await;
}

async fn wait_for_version(fixture: &Fixture, namespace: &str, object: &str, version: u32) -> Value {
    wait_for_status(fixture, namespace, object, |status| status["version"] == version).await
}

async fn wait_for_status(
    fixture: &Fixture,
    namespace: &str,
    object: &str,
    is_expected: impl Fn(&Value) -> bool,
) -> Value {
    wait_for(&format!("the status of {object} in {namespace}"), async || {
        let status = fixture.cluster.get_json(&["-n", namespace, object]).await["status"].take();
        if is_expected(&status) { Ok(status) } else { Err(status.to_string()) }
    })
    .await
}

async fn wait_for_event(fixture: &Fixture, reason: &str, text: &str) {
    let command = format!("-n revolve get events --field-selector reason={reason}");
    wait_for(&format!("an Event with {text}"), async || kubectl(fixture, &command).await.contains(text))
        .await;
}
